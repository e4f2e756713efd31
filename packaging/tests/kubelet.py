"""Replaces the kubelets, the pod network and the cluster's DNS for the namespace `default`.

Pods that the scheduler has placed run in Podman, with their variables, volumes, readiness probes,
preStop hooks and grace periods. Each new pod gets a new address. Resource limits and network policies
are not applied, and a Service's name resolves directly to its ready pods.
"""

import base64
import ipaddress
import json
import os
import shutil
import signal
import socket
import struct
import subprocess
import threading
import time
import traceback
from contextlib import suppress
from datetime import UTC, datetime

from support import run

NETWORK = ipaddress.ip_network("10.88.0.0/16")
GATEWAY = str(NETWORK[1])
SUFFIX = ".default.svc.cluster.local"
POLL_S = 0.2


class Kubelet:
    def __init__(self, api, home):
        self.api, self.home = api, home
        # The latest pod of each name, including those that have ended.
        self.pods = {}
        # Pods with these names stay pending, as if their volumes could not be attached.
        self.held = set()
        self.errors = []
        self.records = {}
        # Those of the container that started last.
        self.variables = {}
        self.addresses = iter([str(NETWORK[number]) for number in range(2, 2000)])
        # The address for the next pod of a name, instead of a new one.
        self.reused = {}
        self.stopping = threading.Event()
        self.threads = []
        for directory in ("claims", "logs", "pods"):
            (home / directory).mkdir()
        (home / "resolv.conf").write_text(
            f"nameserver {GATEWAY}\nsearch {SUFFIX[1:]} svc.cluster.local cluster.local\n"
            "options ndots:5\n"
        )
        run("ip", "link", "add", "pods", "address", "02:00:00:00:00:01", "up", "type", "bridge")
        run("ip", "address", "add", f"{GATEWAY}/{NETWORK.prefixlen}", "dev", "pods")
        self.spawn(self.serve_dns)
        self.spawn(self.watch)

    def stop(self):
        self.stopping.set()
        for thread in self.threads:
            thread.join()
        assert not self.errors, "\n".join(self.errors)

    def spawn(self, function):
        def guarded():
            try:
                function()
            except Exception:  # noqa: BLE001 (`stop` fails the test)
                self.errors.append(traceback.format_exc())

        thread = threading.Thread(target=guarded)
        thread.start()
        self.threads.append(thread)

    def resolve(self, name):
        """Returns the addresses of SERVICE or POD.SERVICE."""
        return self.records.get(name + SUFFIX, [])

    def watch(self):
        while not self.stopping.wait(POLL_S):
            listed = {pod["metadata"]["name"]: pod for pod in self.api.get("pods")["items"]}
            for name, pod in self.pods.items():
                current = listed.get(name)
                if not current or current["metadata"]["uid"] != pod.uid:
                    pod.is_gone = True
                elif "deletionTimestamp" in current["metadata"]:
                    pod.grace_s = current["metadata"]["deletionGracePeriodSeconds"]
            for name, manifest in listed.items():
                is_new = name not in self.pods or self.pods[name].has_ended
                if is_new and "nodeName" in manifest["spec"]:
                    self.pods[name] = Pod(self, manifest)
                    self.spawn(self.pods[name].run)
            self.records = self.read_records()

    def read_records(self):
        records = {}
        for endpoints in self.api.get("endpointslices", "apis/discovery.k8s.io/v1")["items"]:
            service = endpoints["metadata"]["labels"]["kubernetes.io/service-name"] + SUFFIX
            for endpoint in endpoints["endpoints"] or []:
                if endpoint["conditions"]["ready"]:
                    records.setdefault(service, []).extend(endpoint["addresses"])
                    if "hostname" in endpoint:
                        records[f"{endpoint['hostname']}.{service}"] = endpoint["addresses"]
        return records

    def serve_dns(self):
        """Answers queries for A records (RFC 1035, section 4.1)."""
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
            server.bind((GATEWAY, 53))
            server.settimeout(POLL_S)
            while not self.stopping.is_set():
                try:
                    query, client = server.recvfrom(512)
                except TimeoutError:
                    continue
                labels, at = [], 12
                while query[at]:
                    labels.append(query[at + 1 : at + 1 + query[at]].decode())
                    at += 1 + query[at]
                known = self.records.get(".".join(labels), [])
                answers = known[:16] if query[at + 1 : at + 3] == b"\0\1" else []
                flags = 0x8580 if known else 0x8583
                reply = query[:2] + struct.pack("!5H", flags, 1, len(answers), 0, 0)
                reply += query[12 : at + 5]
                for address in answers:
                    reply += struct.pack("!3HIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton(address)
                server.sendto(reply, client)


class Pod:
    """One pod with one main container. Its thread runs it until it is deleted."""

    def __init__(self, kubelet, manifest):
        self.kubelet, self.api, self.manifest = kubelet, kubelet.api, manifest
        self.name, self.uid = manifest["metadata"]["name"], manifest["metadata"]["uid"]
        self.spec = manifest["spec"]
        self.address = None
        self.directory = kubelet.home / "pods" / self.uid
        self.log = kubelet.home / "logs" / self.name
        self.path = f"/api/v1/namespaces/default/pods/{self.name}"
        # Set once the pod is deleted.
        self.grace_s = manifest["metadata"].get("deletionGracePeriodSeconds")
        self.is_gone = self.has_ended = self.is_ready = False
        self.process = None
        self.variables = {}

    def must_die(self):
        return self.is_gone or self.kubelet.stopping.is_set()

    def must_stop(self):
        return self.grace_s is not None or self.must_die()

    def note(self, text):
        with open(self.log, "a") as log:
            print(f"kubelet {datetime.now(UTC):%T.%f}: {text}", file=log)

    def run(self):
        self.directory.mkdir(exist_ok=True)
        while self.name in self.kubelet.held and not self.must_stop():
            time.sleep(POLL_S)
        self.address = self.kubelet.reused.pop(self.name, None) or next(self.kubelet.addresses)
        link = f"pod{ipaddress.ip_address(self.address).packed[2:].hex()}"
        script = f"""
            ip netns add {self.uid}
            ip link add {link} master pods up type veth peer eth0 netns {self.uid}
            ip -n {self.uid} address add {self.address}/{NETWORK.prefixlen} dev eth0
            ip -n {self.uid} link set eth0 up; ip -n {self.uid} link set lo up"""
        run("sh", "-ec", script)
        self.note(f"new pod at {self.address}")
        try:
            self.report("Pending")
            self.report("Succeeded" if self.run_containers() else "Failed")
        finally:
            run("sh", "-ec", f"ip link delete {link}; ip netns delete {self.uid}")
        while not self.must_stop():
            time.sleep(POLL_S)
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}}
        self.api.request("DELETE", self.path, options)
        # A finalizer can keep the object.
        while not self.must_die():
            time.sleep(POLL_S)
        self.has_ended = True

    def run_containers(self):
        (main,) = self.spec["containers"]
        if not all(map(self.run_container, self.spec.get("initContainers", []))):
            return False
        while True:
            has_succeeded = self.run_container(main)
            if self.spec["restartPolicy"] == "Never" or self.must_stop():
                return has_succeeded
            self.report("Running")

    def report(self, phase, is_ready=False):
        now = f"{datetime.now(UTC):%FT%TZ}"
        condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
        status = {"phase": phase, "conditions": [condition], "podIPs": [{"ip": self.address}]}
        body = {"metadata": {"uid": self.uid}, "status": {"podIP": self.address, **status}}
        self.api.request("PATCH", f"{self.path}/status", body)
        self.is_ready = is_ready

    def run_container(self, container):
        if self.must_stop():
            return False
        self.variables = {it["name"]: self.value_of(it) for it in container["env"]}
        self.kubelet.variables = self.variables
        volumes = self.update_volumes()
        security, own = self.spec["securityContext"], container["securityContext"]
        assert security["seccompProfile"] == {"type": "RuntimeDefault"}
        assert own["readOnlyRootFilesystem"] and own["capabilities"] == {"drop": ["ALL"]}
        (self.directory / "pid").unlink(missing_ok=True)
        options = [
            f"--name={self.name}",
            f"--pidfile={self.directory}/pid",
            f"--network=ns:/run/netns/{self.uid}",
            f"--user={security['runAsUser']}:{security['runAsGroup']}",
            f"--entrypoint={json.dumps(container['command'])}",
            f"--volume={self.kubelet.home}/resolv.conf:/etc/resolv.conf:ro",
            *("--rm", "--pull=never", "--image-volume=ignore", "--cap-drop=all"),
            *("--read-only", "--read-only-tmpfs=false", "--security-opt=no-new-privileges"),
            *(f"--env={name}" for name in self.variables),
        ]
        for mount in container["volumeMounts"]:
            access = "ro" if mount.get("readOnly") else "rw"
            options.append(f"--volume={volumes[mount['name']]}:{mount['mountPath']}:{access}")
        with open(self.log, "a") as log:
            self.process = subprocess.Popen(
                ["podman", "run", *options, container["image"]],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env={**os.environ, **self.variables},
            )
        try:
            while self.is_running() and not self.pid():
                time.sleep(POLL_S / 4)
            self.report("Running")
            self.supervise(container)
            self.terminate(container)
        finally:
            self.signal(signal.SIGKILL)
            self.note(f"{container['name']} exited with {self.process.wait()}")
        return self.process.returncode == 0

    def supervise(self, container):
        probe, due, streak, previous = container.get("readinessProbe"), 0, 0, None
        while self.is_running() and not self.must_stop():
            if probe and time.monotonic() >= due:
                due = time.monotonic() + probe["periodSeconds"]
                self.update_volumes()
                passes = self.execute(probe["exec"]["command"], probe["timeoutSeconds"])
                streak, previous = streak + 1 if passes == previous else 1, passes
                threshold = probe["successThreshold" if passes else "failureThreshold"]
                if passes != self.is_ready and streak >= threshold:
                    self.note("ready" if passes else "unready")
                    self.report("Running", passes)
            time.sleep(POLL_S)

    def terminate(self, container):
        if not self.is_running() or self.must_die():
            return
        deadline = time.monotonic() + self.grace_s
        self.note("terminating")
        self.report("Running")
        if hook := container.get("lifecycle", {}).get("preStop"):
            has_succeeded = self.execute(hook["exec"]["command"], self.grace_s)
            self.note(f"preStop {'succeeded' if has_succeeded else 'failed'}")
        # A hook that has used up the grace period leaves the process two more seconds.
        deadline = max(deadline, time.monotonic() + 2)
        self.signal(signal.SIGKILL if self.must_die() else signal.SIGTERM)
        while self.is_running() and not self.must_die() and time.monotonic() < deadline:
            time.sleep(POLL_S)

    def is_running(self):
        return self.process is not None and self.process.poll() is None

    def pid(self):
        with suppress(FileNotFoundError, ValueError):
            return int((self.directory / "pid").read_text())

    def signal(self, number):
        with suppress(ProcessLookupError):
            if self.is_running() and (pid := self.pid()):
                os.kill(pid, number)

    def execute(self, command, timeout_s):
        """Whether the command succeeds in the container. `podman exec` costs far more CPU time."""
        security = self.spec["securityContext"]
        enter = ["nsenter", f"--target={self.pid()}", "--mount", "--net", "--pid", "--root", "--wd"]
        enter += [f"--setuid={security['runAsUser']}", f"--setgid={security['runAsGroup']}"]
        process = subprocess.Popen(
            [*enter, *command],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            env={"PATH": "/usr/local/bin:/usr/bin", **self.variables},
        )
        deadline = time.monotonic() + timeout_s
        while time.monotonic() < deadline and not self.must_die():
            with suppress(subprocess.TimeoutExpired):
                return process.wait(POLL_S) == 0
        process.kill()
        return process.wait() == 0

    def value_of(self, variable):
        if "valueFrom" not in variable:
            return variable["value"]
        if secret := variable["valueFrom"].get("secretKeyRef"):
            data = self.api.get(f"secrets/{secret['name']}")["data"]
            # The scripts treat an empty variable like one that Kubernetes leaves unset.
            if secret.get("optional") and secret["key"] not in data:
                return ""
            return base64.b64decode(data[secret["key"]]).decode()
        return {"metadata.name": self.name}[variable["valueFrom"]["fieldRef"]["fieldPath"]]

    def update_volumes(self):
        """Creates or updates the pod's volumes, and returns their directories by name."""
        group, directories = self.spec["securityContext"]["fsGroup"], {}
        for volume in self.spec["volumes"]:
            directory, files, mode = self.directory / volume["name"], {}, 0
            if claim := volume.get("persistentVolumeClaim"):
                directory = self.kubelet.home / "claims" / claim["claimName"]
            elif source := volume.get("configMap"):
                data = (self.api.get(f"configmaps/{source['name']}") or {}).get("data", {})
                files = {name: text.encode() for name, text in data.items()}
                mode = source["defaultMode"]
            elif source := volume.get("secret"):
                data = (self.api.get(f"secrets/{source['secretName']}") or {}).get("data", {})
                files = {name: base64.b64decode(text) for name, text in data.items()}
                mode = source["defaultMode"]
            if not directory.exists():
                directory.mkdir()
                shutil.chown(directory, group=group)
                directory.chmod(0o2775)
            for name, content in files.items():
                if not (directory / name).exists() or (directory / name).read_bytes() != content:
                    (directory / ".new").write_bytes(content)
                    (directory / ".new").chmod(mode)
                    (directory / ".new").rename(directory / name)
            directories[volume["name"]] = directory
        return directories
