"""A test case with its own Kubernetes API server and controllers, in a private network namespace."""

import ctypes
import http.client
import json
import os
import ssl
import subprocess
import tempfile
import threading
import unittest
from pathlib import Path

from support import DEADLINE_S, SCRATCH, SOURCE, eventually, run

TOOLS = SOURCE / ".tools/kubernetes/bin"
CLONE_NEWNET = 0x40000000


@unittest.skipUnless(
    TOOLS.exists() or "CI" in os.environ, "Kubernetes is not installed, which needs micromamba"
)
class ControlPlaneTest(unittest.TestCase):
    CONTROLLERS = ""

    def setUp(self):
        self.home = Path(tempfile.mkdtemp(dir=SCRATCH))
        podman = {name: text for name, text in os.environ.items() if name.startswith("CONTAINERS_")}
        path = f"{TOOLS}:{SOURCE}/.tools/bin:{os.environ['PATH']}"
        self.options = {"cwd": self.home, "env": {"HOME": str(self.home), "PATH": path, **podman}}
        self.enter_new_network()
        self.sh("""
            ip link set lo up
            openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1 -keyout key -out crt
            echo secret,test,test,system:masters > tokens
            kubectl config set-cluster test --server=https://127.0.0.1:6443 --certificate-authority=crt
            kubectl config set-credentials test --token=secret
            kubectl config set-context test --cluster=test --user=test; kubectl config use-context test""")
        self.api = Api(self.home / "crt")
        self.addCleanup(self.api.connection.close)
        self.start("etcd", "exec etcd")
        self.start(
            "api",
            """exec kube-apiserver --etcd-servers=http://127.0.0.1:2379 --token-auth-file=tokens \
            --{bind,advertise}-address=127.0.0.1 --endpoint-reconciler-type=none \
            --disable-admission-plugins=ServiceAccount,TaintNodesByCondition,StorageObjectInUseProtection \
            --tls-cert-file=crt --{tls-private,service-account,service-account-signing}-key-file=key --service-account-issuer=test""",
        )
        eventually(
            "the API server is ready",
            lambda: self.sh("kubectl get --raw /readyz", check=False) == "ok",
        )
        self.start(
            "controllers",
            f"""exec kube-controller-manager --kubeconfig=.kube/config --secure-port=0 --leader-elect=false \
            --controllers={self.CONTROLLERS}""",
        )

    def tearDown(self):
        # Shown if the test has failed.
        print(self.sh("tail *.log"))

    def enter_new_network(self):
        """Moves this thread, and the threads and processes that it starts, until the test ends."""
        libc = ctypes.CDLL(None)
        original = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        self.addCleanup(os.close, original)
        self.assertEqual(libc.unshare(CLONE_NEWNET), 0)
        self.addCleanup(lambda: self.assertEqual(libc.setns(original, CLONE_NEWNET), 0))

    def sh(self, script, check=True, timeout=DEADLINE_S):
        return run("bash", "-ec", script, check=check, timeout=timeout, **self.options)

    def start(self, name, script):
        with open(self.home / f"{name}.log", "w") as log:
            process = subprocess.Popen(
                ["bash", "-ec", script],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                **self.options,
            )
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process


class Api:
    """A client of the API server, for requests that are too frequent for kubectl."""

    def __init__(self, certificate):
        context = ssl.create_default_context(cafile=certificate)
        self.lock = threading.Lock()
        self.connection = http.client.HTTPSConnection(
            "127.0.0.1", 6443, context=context, timeout=DEADLINE_S
        )

    def request(self, method, path, body=None):
        """Returns the response, or None if the object is gone, replaced or must not be evicted."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": "Bearer secret", "Content-Type": kind}
        with self.lock:
            self.connection.request(method, path, body and json.dumps(body), headers)
            response = self.connection.getresponse()
            text = response.read()
        if response.status in (404, 409, 429) or (
            response.status == 422 and b"metadata.uid" in text
        ):
            return None
        assert response.status < 300, f"{method} {path}: {text}"
        return json.loads(text)

    def get(self, path, group="api/v1"):
        """Returns an object or a list of the namespace `default`."""
        return self.request("GET", f"/{group}/namespaces/default/{path}")
