"""A test case that installs the chart, whose pods run under `kubelet`."""

import base64
import json
import os
import shutil
import signal
import threading
import time
from contextlib import contextmanager, suppress

import redis
from control_plane import ControlPlaneTest
from image import build_image
from kubelet import SUFFIX, Kubelet
from support import SOURCE, commands_of, eventually

HELM = SOURCE / ".tools/bin/helm"
HOSTS = ["host-a", "host-b", "host-c"]
SERVERS = "in (node,sentinel,proxy)"
STATEFUL = "in (node,sentinel)"
# For a whole installation or rolling update.
ROLLOUT_S = 400

# The kubelet creates the volumes, so the scheduler must not wait for them.
SCHEDULER = """
apiVersion: kubescheduler.config.k8s.io/v1
kind: KubeSchedulerConfiguration
clientConnection: {kubeconfig: .kube/config}
leaderElection: {leaderElect: false}
profiles:
  - plugins:
      multiPoint:
        disabled: [{name: VolumeBinding}, {name: VolumeZone}, {name: NodeVolumeLimits}]
"""

# The API server has no kubelet to forward `kubectl exec POD [OPTIONS] -- COMMAND` to.
KUBECTL = """
kubectl() {
  [ "$1" = exec ] || { command kubectl "$@"; return; }
  local pod=$2
  until [ "$1" = -- ]; do shift; done
  podman exec "$pod" "${@:2}"
}
"""


class ReleaseTest(ControlPlaneTest):
    """The release is named `ringfort`, in a namespace that enforces the restricted standard."""

    CONTROLLERS = (
        "statefulset,deployment,replicaset,job,cronjob,disruption,endpointslice,garbagecollector"
    )

    def setUp(self):
        if not HELM.exists() and "CI" not in os.environ:
            self.skipTest("Helm is not installed, which needs micromamba")
        build_image()
        super().setUp()
        (self.home / "containers").symlink_to(SOURCE / "containers")
        (self.home / "scheduler.yaml").write_text(SCHEDULER)
        self.start("scheduler", "exec kube-scheduler --config=scheduler.yaml --secure-port=0")
        for host in HOSTS:
            metadata = {"name": host, "labels": {"kubernetes.io/hostname": host}}
            status = {"capacity": {"cpu": "16", "memory": "64Gi", "pods": "110"}}
            self.api.request("POST", "/api/v1/nodes", {"metadata": metadata, "status": status})
        self.sh("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")
        self.kubelet = Kubelet(self.api, self.home)
        self.addCleanup(self.kubelet.stop)
        self.tls = {}
        self.acknowledged = []

    def tearDown(self):
        # Shown if the test has failed.
        print(self.sh("kubectl get pods,jobs -o wide; tail -n 50 logs/*", check=False))

    def helm(self, command, *options, check=True, **values):
        (self.home / "values.json").write_text(json.dumps(values))
        words = ["helm", command, "ringfort containers/chart -f values.json", *options]
        return self.sh(" ".join(words), check=check, timeout=ROLLOUT_S)

    def install(self, **values):
        """Also runs the commands that the chart's notes suggest."""
        notes = self.helm("install", "--wait", **values).splitlines()
        # Helm waits for the pods, and the Service follows them a moment later.
        eventually(
            "the Service has an address", lambda: f"ringfort{SUFFIX}" in self.kubelet.records
        )
        commands = [line for line in notes if line.startswith("  kubectl ")]
        printed = self.sh("\n".join([KUBECTL, *commands]))
        self.assertEqual(printed, f"{self.password() or ''}PONG".strip())

    def upgrade(self, **values):
        """Runs a plain upgrade, whose hooks overlap with the rolling update, and waits for both."""
        self.helm("upgrade", "--reuse-values", **values)
        self.wait_for_rollout()

    def run_example(self, heading, rollouts=1):
        """Runs a block of the manual, in which a line with `# → text` must print that text."""
        lines = []
        for line in commands_of("docs/helm.md", heading):
            command, _, wanted = line.partition("# → ")
            check = f"""out=$({command}); echo "$out"; [[ $out == *'{wanted}'* ]]"""
            lines.append(check if wanted else line)
        script = "\n".join([KUBECTL, "set -o pipefail", *lines])
        return self.sh(script, timeout=rollouts * ROLLOUT_S)

    def wait_for_rollout(self):
        def is_complete(workload):
            status, wanted = workload["status"], workload["spec"]["replicas"]
            counts = {status.get(it) for it in ("replicas", "updatedReplicas", "readyReplicas")}
            is_current = status.get("observedGeneration") == workload["metadata"]["generation"]
            return is_current and counts == {wanted}

        def is_ready(metadata):
            pod = self.kubelet.pods.get(metadata["name"])
            is_current = pod and pod.uid == metadata["uid"] and "deletionTimestamp" not in metadata
            return is_current and pod.is_ready

        def all_are_complete():
            workloads = [
                workload
                for kind in ("statefulsets", "deployments")
                for workload in self.api.get(kind, "apis/apps/v1")["items"]
            ]
            # The controllers' counts lag behind a failure that the test has just caused.
            pods = self.pods(SERVERS).values()
            return (
                all(map(is_complete, workloads))
                and len(pods) == sum(workload["spec"]["replicas"] for workload in workloads)
                and all(is_ready(pod["metadata"]) for pod in pods)
            )

        eventually("all pods are up to date and ready", all_are_complete, ROLLOUT_S)

    def pods(self, component="=node"):
        """Returns the manifests of a component's pods by name."""
        selector = f"app.kubernetes.io/component {component}".replace(" ", "%20")
        pods = self.api.get(f"pods?labelSelector={selector}")["items"]
        return {pod["metadata"]["name"]: pod for pod in pods}

    def identities(self, component="=node"):
        return {pod["metadata"]["uid"] for pod in self.pods(component).values()}

    def log(self, pod):
        return (self.home / "logs" / pod).read_text()

    def password(self):
        """Returns the password that the last container to start was given."""
        return self.kubelet.variables.get("REDISCLI_AUTH")

    def secret(self, name, key):
        return base64.b64decode(self.api.get(f"secrets/{name}")["data"][key]).decode()

    def connect(self, address, port=6379):
        client = redis.Redis(
            address,
            port,
            password=self.password(),
            socket_timeout=30,
            socket_connect_timeout=1,
            decode_responses=True,
            **self.tls,
        )
        self.addCleanup(client.connection_pool.disconnect)
        return client

    def service(self):
        """Returns a client without Sentinel or cluster support, connected to the main Service."""
        addresses = eventually("the Service has a pod", lambda: self.kubelet.resolve("ringfort"))
        return self.connect(addresses[0])

    def node(self, pod):
        return self.connect(self.kubelet.pods[pod].address)

    def role(self, pod):
        """Returns `master`, `slave`, or None if the node does not answer."""
        with suppress(redis.RedisError):
            if pod in self.kubelet.pods and self.kubelet.pods[pod].is_running():
                return self.node(pod).info("replication")["role"]

    def primaries(self):
        return [pod for pod in self.pods() if self.role(pod) == "master"]

    def replace(self, pod):
        """Deletes the pod gracefully, and waits for its replacement."""
        self.sh(f"kubectl delete pod {pod} --wait=false")
        self.wait_for_rollout()

    def replace_every_host(self):
        """Evicts each host's pods as the disruption budgets allow, and deletes their volumes."""
        hosts = {name: pod["spec"]["nodeName"] for name, pod in self.pods(STATEFUL).items()}
        with self.writer():
            for name in sorted(hosts, key=hosts.get):
                old = self.kubelet.pods[name]
                self.kubelet.held.add(name)
                eventually(f"{name} is evicted", lambda name=name: self.evict(name), ROLLOUT_S)
                eventually(f"{name} has stopped", lambda old=old: old.has_ended, ROLLOUT_S)
                shutil.rmtree(self.home / "claims" / f"data-{name}")
                self.kubelet.held.remove(name)
            self.wait_for_rollout()

    def evict(self, pod):
        """Whether the pod's disruption budget has allowed its eviction."""
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        path = f"/api/v1/namespaces/default/pods/{pod}/eviction"
        return self.api.request("POST", path, eviction) is not None

    def uninstall(self):
        """Also checks that no primary waits for a successor, which would take longer."""
        self.sh("helm uninstall ringfort")
        eventually("the pods are gone", lambda: not self.pods(SERVERS), 100)

    def crash(self, pod):
        """Kills the container, which restarts at once with the same address and volumes."""
        running = self.kubelet.pods[pod]
        process = running.process
        running.signal(signal.SIGKILL)
        eventually(f"{pod} has restarted", lambda: running.process is not process)

    def lose(self, *pods, with_volumes=False):
        """Kills the pods without a handover. Their replacements get new addresses."""
        lost = [self.kubelet.pods[pod] for pod in pods]
        held = set(pods) - self.kubelet.held
        self.kubelet.held |= held
        for pod in lost:
            pod.signal(signal.SIGSTOP)
        for pod in lost:
            pod.is_gone = True
        eventually("the containers are gone", lambda: not any(it.is_running() for it in lost))
        for pod in pods if with_volumes else []:
            shutil.rmtree(self.home / "claims" / f"data-{pod}")
        eventually(
            "the pods are replaced",
            lambda: all(self.kubelet.pods[it.name].uid != it.uid for it in lost),
        )
        self.kubelet.held -= held

    def write(self, count=200):
        """Writes new keys, and waits until all connected replicas have them."""
        client = self.service()
        for _ in range(count):
            key = f"key:{len(self.acknowledged)}"
            client.set(key, key)
            self.acknowledged.append(key)
        for pod in self.primaries():
            primary = self.node(pod)
            end = primary.info("replication")["master_repl_offset"]

            def have_all(primary=primary, end=end):
                info = primary.info("replication")
                replicas = [info[f"slave{number}"] for number in range(info["connected_slaves"])]
                return all(replica["offset"] >= end for replica in replicas)

            eventually(f"the replicas of {pod} have the keys", have_all)
            primary.execute_command("waitaof", primary.info()["aof_enabled"], 0, 0)

    @contextmanager
    def writer(self):
        """Writes new keys through the Service, from before the block until after it."""
        done = threading.Event()

        def write():
            client, prefix, number = None, f"writer:{len(self.acknowledged)}", 0
            while not done.wait(0.002):
                number += 1
                key = f"{prefix}:{number}"
                try:
                    client = client or self.service()
                    client.set(key, key)
                    self.acknowledged.append(key)
                except redis.RedisError as error:
                    print(f"{time.strftime('%T')} writer: {error}")
                    client = None
                    done.wait(0.05)

        def wait_for_progress():
            wanted = len(self.acknowledged) + 50
            eventually("writes are acknowledged", lambda: len(self.acknowledged) >= wanted)

        thread = threading.Thread(target=write)
        thread.start()
        try:
            wait_for_progress()
            yield
            wait_for_progress()
        finally:
            done.set()
            thread.join()

    def assert_no_write_is_lost(self):
        self.assertTrue(self.acknowledged)
        client, lost = self.service(), []
        for start in range(0, len(self.acknowledged), 500):
            keys = self.acknowledged[start : start + 500]
            lost += [key for key, value in zip(keys, client.mget(keys)) if value != key]
        self.assertFalse(lost, f"{len(lost)} of {len(self.acknowledged)} writes are lost")

    def assert_on_different_hosts(self, pods):
        hosts = [pod["spec"]["nodeName"] for pod in pods]
        self.assertGreater(len(hosts), 1)
        self.assertEqual(len(set(hosts)), len(hosts), hosts)
