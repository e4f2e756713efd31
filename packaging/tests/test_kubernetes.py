"""kubernetes.yaml under Kubernetes's API server and controllers, in a private network namespace.

There is no kubelet, so no container runs: the tests set each pod's readiness.
"""

import json
import os
import subprocess
import tempfile
import unittest
from pathlib import Path

import yaml
from support import DEADLINE_S, SCRATCH, SOURCE, commands_of, eventually, run

TOOLS = SOURCE / ".tools/kubernetes/bin"
MANIFEST = SOURCE / "containers/kubernetes.yaml"
PODS = [f"ringfort-{number}" for number in range(6)]


@unittest.skipUnless(
    TOOLS.exists() or "CI" in os.environ, "Kubernetes is not installed, which needs micromamba"
)
class Kubernetes(unittest.TestCase):
    def setUp(self):
        self.home = Path(tempfile.mkdtemp(dir=SCRATCH))
        self.options = {
            "cwd": self.home,
            "env": {"HOME": str(self.home), "PATH": f"{TOOLS}:{os.environ['PATH']}"},
        }
        run("ip", "netns", "add", self.home.name)
        self.addCleanup(run, "ip", "netns", "delete", self.home.name)
        self.shell = ["ip", "netns", "exec", self.home.name, "bash", "-ec"]
        self.sh("""
            ip link set lo up
            openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1 -keyout key -out crt
            echo secret,test,test,system:masters > tokens
            kubectl config set-cluster test --server=https://127.0.0.1:6443 --certificate-authority=crt
            kubectl config set-credentials test --token=secret
            kubectl config set-context test --cluster=test --user=test; kubectl config use-context test""")
        self.start("etcd", "exec etcd")
        self.start(
            "api",
            """exec kube-apiserver --etcd-servers=http://127.0.0.1:2379 --token-auth-file=tokens \
            --{bind,advertise}-address=127.0.0.1 --endpoint-reconciler-type=none --disable-admission-plugins=ServiceAccount \
            --tls-cert-file=crt --{tls-private,service-account,service-account-signing}-key-file=key --service-account-issuer=test""",
        )
        eventually(
            "the API server is ready",
            lambda: self.sh("kubectl get --raw /readyz", check=False) == "ok",
        )
        self.start(
            "controllers",
            """exec kube-controller-manager --kubeconfig=.kube/config --secure-port=0 --leader-elect=false \
            --controllers=statefulset,disruption""",
        )

    def tearDown(self):
        # Shown if the test has failed.
        print(self.sh("tail *.log"))

    def sh(self, script, check=True):
        return run(*self.shell, script, check=check, **self.options)

    def start(self, name, script):
        with open(self.home / f"{name}.log", "w") as log:
            process = subprocess.Popen(
                [*self.shell, script],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                **self.options,
            )
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def pods_with(self, image):
        pods = json.loads(self.sh("kubectl get pods -o json"))["items"]
        return [
            pod["metadata"]["name"]
            for pod in pods
            if pod["spec"]["containers"][0]["image"] == image
        ]

    def set_ready(self, pod, is_ready):
        patch = {
            "status": {
                "phase": "Running",
                "conditions": [{"type": "Ready", "status": str(is_ready)}],
            }
        }
        self.sh(f"kubectl patch pod {pod} --subresource=status --patch='{json.dumps(patch)}'")

    def test_an_update_stops_no_pod_while_another_is_unready(self):
        """Regression: an update waits for every unready pod, including those with lower ordinals."""

        def refusals():
            return (self.home / "update.log").read_text().count("disruption budget")

        def check_replacement(pod, unready):
            before = refusals()
            eventually(f"the eviction of {pod} is refused", lambda: refusals() > before)
            self.assertEqual(self.pods_with("ringfort"), PODS[: PODS.index(pod) + 1])
            self.set_ready(unready, True)
            eventually(f"{pod} is replaced", lambda: pod in self.pods_with("next"))

        self.sh(f"kubectl apply -f {MANIFEST}")
        # After a cold start, no pod is ready until most of the others run.
        eventually("all pods exist before any is ready", lambda: self.pods_with("ringfort") == PODS)
        unready = PODS[0]
        for pod in PODS:
            self.set_ready(pod, pod != unready)
        self.sh("""
            kubectl set image statefulset/ringfort ringfort=next
            kubectl wait statefulset/ringfort --for=jsonpath='{.status.observedGeneration}'=2""")
        self.assertEqual(self.pods_with("ringfort"), PODS)

        update = self.start(
            "update", "\n".join(commands_of("docs/containers.md", "Updating the pods"))
        )
        for pod in reversed(PODS):
            check_replacement(pod, unready)
            unready = pod
        self.assertIsNone(update.poll())
        self.set_ready(unready, True)
        self.assertEqual(update.wait(DEADLINE_S), 0)

    def test_the_manifest_applies_to_a_stateful_set_with_rolling_updates(self):
        existing = next(
            document
            for document in yaml.safe_load_all(MANIFEST.read_text())
            if document["kind"] == "StatefulSet"
        )
        del existing["spec"]["updateStrategy"]
        # This field is immutable.
        existing["spec"]["podManagementPolicy"] = "Parallel"
        (self.home / "existing.json").write_text(json.dumps(existing))
        self.sh(f"kubectl apply -f existing.json; kubectl apply -f {MANIFEST}")
        self.assertEqual(
            self.sh("kubectl get statefulset/ringfort -o jsonpath='{.spec.updateStrategy}'"),
            '{"type":"OnDelete"}',
        )
