"""The files of containers/ in Podman, in a network of their own.

No registry is asked: the fresh Debian stands in for the image's base, and the archive's binary for its first stage. There is no Kubernetes
either: the StatefulSet's pods are started from its text.
"""

import json
import subprocess
import time
import unittest

import yaml

from image import HOME, build_image
from support import SOURCE, commands_of, eventually, run

FOLDER = SOURCE / "containers"
PROFILE = f"--security-opt=seccomp={FOLDER / 'seccomp.json'}"


def setUpModule():
    global network
    build_image()
    network = subprocess.Popen(["unshare", "--net", "sh", "-c", "ip link set lo up; echo; read _"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    network.stdout.readline()


def tearDownModule():
    network.communicate(b"\n")


def apart(*words, **options):
    return run("nsenter", "--net", "--target", network.pid, *words, **options)


def podman(*words, **options):
    return apart("podman", *words, **options)


def cli(container, *words):
    return podman("exec", container, "redis-cli", *words, check=False)


class Containers(unittest.TestCase):
    def setUp(self):
        self.addCleanup(podman, "rm", "--all", "--force", "--time=0")

    def tearDown(self):
        # Shown if the test has failed.
        for name in podman("ps", "--all", "--format={{.Names}}").split():
            print(f"--- {name}", podman("logs", "--tail=30", name), sep="\n")

    def test_the_node_uses_epoll_by_default_and_io_uring_with_the_profile(self):
        for backend, options in [("epoll", []), ("io_uring", [PROFILE])]:
            podman("run", "--detach", f"--name={backend}", *options, "ringfort")
            eventually(f"it runs on {backend}", lambda: f"multiplexing_api:{backend}" in cli(backend, "info", "server"))
        self.assertRegex(podman("logs", "epoll"), "Using epoll .* containers/seccomp.json .* --security-opt seccomp=FILE")

    def test_a_node_that_demands_io_uring_says_where_the_profile_is(self):
        said = podman("run", "ringfort", "--io-backend", "io_uring", check=False)
        self.assertRegex(said, "containers/seccomp.json .* /usr/share/doc/ringfort .* --security-opt seccomp=FILE")

    def test_the_commands_of_the_manual_give_a_node_whose_data_outlasts_it(self):
        lines = [line for line in commands_of("docs/containers.md", "One node") if not line.startswith("docker build")]
        script = "\n".join(['docker() { podman "$@"; }', *lines])
        self.assertEqual(apart("bash", "-ec", script, cwd=SOURCE).splitlines()[-1], "OK")
        podman("restart", "ringfort")
        eventually("it is back", lambda: cli("ringfort", "get", "greeting") == "hello")

    def test_the_profile_has_every_call_that_a_node_makes(self):
        profile = json.loads((FOLDER / "seccomp.json").read_text())
        del profile["defaultErrnoRet"]
        profile["defaultAction"] = "SCMP_ACT_KILL_PROCESS"
        profile["syscalls"].append({"names": ["clone3"], "action": "SCMP_ACT_ERRNO", "errnoRet": 38})
        (HOME / "strict").write_text(json.dumps(profile))
        run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=node", "-keyout", HOME / "key", "-out", HOME / "crt")
        (HOME / "key").chmod(0o644)
        files = [f"--volume={HOME / name}:/{name}" for name in ("key", "crt")]
        printed = podman("run", f"--security-opt=seccomp={HOME}/strict", *files, "--entrypoint=bash", "ringfort", "-ec", """
            mkdir replica; touch node.conf
            ringfort node.conf --daemonize yes --shards 2 --appendonly yes --unixsocket socket --tls-port 6378 --tls-auth-clients no \\
              --tls-cert-file /crt --tls-key-file /key
            ringfort --daemonize yes --port 6380 --io-backend epoll --dir replica --replicaof localhost 6379
            printf '%s\\n' 'set a 1' 'wait 1 60000' 'waitaof 1 0 0' 'config rewrite' 'eval "return 7" 0' | redis-cli --tls --insecure -p 6378
            curl -sf localhost:6379/metrics | grep -w ^redis_up; curl -sf -H 'X-Ringfort: 1' 'localhost:6379/profile?seconds=1' > stacks
            redis-cli -p 6380 save; redis-cli -s socket save; redis-check-rdb dump.rdb > report""")
        self.assertEqual(printed.split(), ["OK", "1", "1", "0", "OK", "7", "redis_up", "1", "OK", "OK"])

    def test_the_sentinels_of_the_compose_file_fail_over_and_a_restart_does_not_undo_it(self):
        def compose(*words):
            print(apart("podman-compose", *words, cwd=FOLDER))

        def primary():
            return {cli(sentinel, "-p", "26379", "sentinel", "get-master-addr-by-name", "main") for sentinel in sentinels}

        def are_ready():
            known = (cli(sentinel, "-p", "26379", "info", "sentinel") for sentinel in sentinels)
            return all("status=ok" in text and "slaves=1,sentinels=3" in text for text in known)

        def follows_the_replica():
            return cli(node, "role").split()[:4] == ["slave", "replica", "6379", "connected"]

        node, replica, *sentinels = (f"containers_{name}_1" for name in ("node", "replica", "sentinel-1", "sentinel-2", "sentinel-3"))
        compose("up", "-d")
        eventually("the sentinels have met", are_ready)
        self.assertEqual(apart("sh", "-c", "printf 'set greeting hello\\nwait 1 60000\\n' | redis-cli").split(), ["OK", "1"])
        self.assertIn("redis_connected_slaves 1", podman("exec", node, "curl", "-sf", "localhost:6379/metrics"))
        podman("stop", "--time=0", node)
        eventually("the replica has taken over", lambda: primary() == {"replica\n6379"})
        self.assertEqual(cli(replica, "append", "greeting", " again"), "11")
        podman("start", node)
        eventually("the old primary follows", follows_the_replica)

        compose("down")
        compose("up", "-d")
        eventually("it follows again", follows_the_replica)
        eventually("the sentinels have met again", are_ready)
        self.assertEqual(primary(), {"replica\n6379"})
        self.assertEqual(cli(node, "get", "greeting"), "hello again")

    def test_the_pods_of_the_stateful_set_keep_their_keys_through_an_update_and_new_addresses(self):
        documents = yaml.safe_load_all((FOLDER / "kubernetes.yaml").read_text())
        stateful_set = next(document for document in documents if document["kind"] == "StatefulSet")["spec"]
        (container,) = stateful_set["template"]["spec"]["containers"]
        pods = [f"ringfort-{number}" for number in range(stateful_set["replicas"])]

        def start(pod):
            sources = {"metadata.name": pod, "metadata.namespace": "default", "password": "secret"}
            variables = []
            for variable in container["env"]:
                (source,) = variable["valueFrom"].values()
                variables.append(f"--env={variable['name']}={sources[source.get('fieldPath') or source['key']]}")
            name = f"{pod}.{stateful_set['serviceName']}"
            podman("run", "--detach", f"--name={pod}", "--network=pods", f"--network-alias={name}", f"--network-alias={name}.default.svc",
                   "--security-opt=no-new-privileges", "--read-only", "--read-only-tmpfs=false", "--cap-drop=all", f"--volume={pod}:/data", *variables,
                   f"--entrypoint={json.dumps(container['command'])}", container["image"])

        def is_ready(pod):
            probe = container["readinessProbe"]["exec"]["command"]
            return podman("exec", pod, "sh", "-c", '"$@" && echo ready', "-", *probe, check=False) == "ready"

        def passes_its_probe(pod):
            """Probes as the kubelet does: several successes in a row, a period apart."""
            probe = container["readinessProbe"]
            for _ in range(probe["successThreshold"] - 1):
                if not is_ready(pod):
                    return False
                time.sleep(probe["periodSeconds"])
            return is_ready(pod)

        def is_whole():
            roles = sorted(cli(pod, "role").split()[0] for pod in pods)
            return roles == ["master"] * 3 + ["slave"] * 3 and all(is_ready(pod) and "state:ok" in cli(pod, "cluster", "info") for pod in pods)

        def for_each_key(command):
            replies = podman("exec", pods[0], "sh", "-c", f"seq -f '{command}' 100 | redis-cli -c | grep -v Redirected")
            return replies.split()

        self.assertEqual(stateful_set["template"]["spec"]["securityContext"]["seccompProfile"], {"type": "RuntimeDefault"})
        podman("network", "create", "pods")
        for pod in pods:
            start(pod)
        eventually("all pods are ready", lambda: all(map(is_ready, pods)))
        (create,) = (line for line in commands_of("docs/containers.md", "Kubernetes") if "--cluster create" in line)
        apart("bash", "-ec", create.replace("kubectl exec ringfort-0 --", "podman exec ringfort-0"))
        eventually("the cluster is whole", is_whole)
        self.assertEqual(for_each_key("incr key:%g"), ["1"] * 100)

        for pod in reversed(pods):
            podman("stop", "--time=60", pod)
            self.assertEqual(podman("inspect", "--format={{.State.ExitCode}}", pod), "0")
            podman("rm", pod)
            start(pod)
            eventually(f"{pod} is ready", lambda: passes_its_probe(pod))
            self.assertTrue(is_whole(), f"{pod} was ready before the next pod could be stopped safely")
        self.assertEqual(for_each_key("incr key:%g"), ["2"] * 100)

        primary = next(pod for pod in pods if cli(pod, "role").startswith("master"))
        podman("rm", "--force", "--time=0", *pods)
        # A primary that has not heard from the others may have been replaced, so it is not ready.
        start(primary)
        eventually("it has loaded its data", lambda: cli(primary, "ping") == "PONG")
        self.assertEqual((cli(primary, "role").split()[0], is_ready(primary)), ("master", False))
        for pod in reversed(pods):
            if pod != primary:
                start(pod)
        eventually("all have found each other", is_whole)
        self.assertEqual(for_each_key("incr key:%g"), ["3"] * 100)
