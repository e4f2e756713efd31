"""The examples of docs/helm.md, and the chart's options that apply to every mode."""

import json

import redis
from release import SERVERS, ReleaseTest
from support import eventually, run

PASSWORD = """ two "quoted" words, it's $(true) \\x41 #é\n"""

# Only the kind matters: the fields are those of the Prometheus Operator's definition.
SERVICE_MONITORS = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: servicemonitors.monitoring.coreos.com}
spec:
  group: monitoring.coreos.com
  scope: Namespaced
  names: {kind: ServiceMonitor, plural: servicemonitors}
  versions:
    - name: v1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
"""


class Helm(ReleaseTest):
    def use_tls(self):
        files = {"ssl_ca_certs": "ca.crt", "ssl_certfile": "tls.crt", "ssl_keyfile": "tls.key"}
        self.tls = {"ssl": True, **{key: str(self.home / name) for key, name in files.items()}}

    def create_backup_claim(self):
        spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        claim = {"metadata": {"name": "backups"}, "spec": spec}
        self.api.request("POST", "/api/v1/namespaces/default/persistentvolumeclaims", claim)

    def backups(self):
        return sorted(it.name for it in (self.home / "claims/backups/ringfort").glob("2*"))

    def run_job(self, name, template):
        self.sh(f"""
            kubectl create job {name} --from=cronjob/ringfort-{template}
            kubectl wait job/{name} --for=condition=complete --timeout=100s""")

    def scrape(self):
        """Returns the metrics of each target of the ServiceMonitor, by the name of its pod."""
        monitor = self.api.get("servicemonitors/ringfort", "apis/monitoring.coreos.com/v1")["spec"]
        (endpoint,) = monitor["endpoints"]
        tls = endpoint["tlsConfig"]
        user, password = (
            self.secret(**endpoint["basicAuth"][it]) for it in ("username", "password")
        )
        options = ["--fail", "--silent", "--show-error", "--user", f"{user}:{password}"]
        secrets = {"cacert": tls["ca"]["secret"], "cert": tls["cert"]["secret"]}
        for option, secret in {**secrets, "key": tls["keySecret"]}.items():
            (self.home / f"scrape.{option}").write_text(self.secret(**secret))
            options += [f"--{option}", self.home / f"scrape.{option}"]
        selector = ",".join(map("=".join, monitor["selector"]["matchLabels"].items()))
        slices = self.api.get(
            f"endpointslices?labelSelector={selector}", "apis/discovery.k8s.io/v1"
        )
        metrics = {}
        for endpoints in slices["items"]:
            for port in (it["port"] for it in endpoints["ports"] if it["name"] == endpoint["port"]):
                for target in endpoints["endpoints"]:
                    # Prometheus sends the pod's address as the host, and verifies `serverName`.
                    (address,), name = target["addresses"], tls["serverName"]
                    metrics[target["targetRef"]["name"]] = run(
                        *(
                            "curl",
                            *options,
                            "--noproxy",
                            "*",
                            "--header",
                            f"Host: {address}:{port}",
                        ),
                        *("--resolve", f"{name}:{port}:{address}"),
                        f"{endpoint['scheme']}://{name}:{port}{endpoint['path']}",
                    )
        return metrics

    def assert_password_is_hidden(self, password):
        """Looks for the password, and its escaped form, in all logs and command lines."""
        escaped = "".join(f"\\x{byte:02x}" for byte in password.encode())
        texts = [it.read_text() for it in (self.home / "logs").iterdir()]
        texts.append(run("ps", "-eww", "-o", "args"))
        self.assertIn("--sentinel", texts[-1])
        for text in texts:
            self.assertNotIn(password[:12], text)
            self.assertNotIn(escaped, text)

    def test_the_first_example_with_backups_and_a_new_password(self):
        self.assertIn("violates PodSecurity", self.sh("! kubectl run root --image=ringfort"))
        printed = self.run_example("Installing")
        self.assertIn(self.password(), printed)
        self.run_example("Backups")
        self.service().delete("greeting")
        self.run_example("Restoring")
        self.assertEqual(self.service().get("greeting"), "hello")

        old = self.password()
        self.run_example("Changing the password", rollouts=3)
        self.wait_for_rollout()
        self.assertNotEqual(self.password(), old)
        self.assertEqual(self.service().get("greeting"), "hello")
        self.upgrade()
        self.assertEqual(self.secret("ringfort", "password"), self.password())
        self.assertIn("ringfort-rollback", self.sh("! helm rollback ringfort 1"))
        self.assertNotEqual(self.secret("ringfort", "password"), old)

    def test_the_cluster_example(self):
        self.run_example("Cluster")
        self.wait_for_rollout()
        self.assertEqual(len(self.primaries()), 3)
        # The budget covers the nodes of all shards.
        budget = "poddisruptionbudgets/ringfort-node", "apis/policy/v1"
        eventually(
            "one eviction is allowed",
            lambda: self.api.get(*budget)["status"]["disruptionsAllowed"] == 1,
        )
        self.assertEqual(self.api.get(*budget)["status"]["expectedPods"], len(self.pods()))

    def test_tls_with_client_certificates_an_awkward_password_and_metrics(self):
        self.run_example("TLS")
        self.uninstall()
        (self.home / "password").write_text(PASSWORD)
        (self.home / "monitors.yaml").write_text(SERVICE_MONITORS)
        self.sh("""
            kubectl create secret generic mine --from-file=secret=password
            kubectl create -f monitors.yaml; kubectl wait -f monitors.yaml --for=condition=established""")
        values = {
            "auth": {"existingSecret": "mine", "existingSecretKey": "secret"},
            "tls": {"enabled": True, "existingSecret": "ringfort-tls", "authClients": True},
            "serviceMonitor": {"enabled": True},
            "backup": {"enabled": True, "existingClaim": "backups"},
        }
        self.install(**values)
        self.use_tls()
        self.assertEqual(self.password(), PASSWORD)
        # The new release has found the volumes of the old one.
        self.assertEqual(self.service().get("greeting"), "hello")
        with self.writer():
            (primary,) = self.primaries()
            self.replace(primary)
        self.assertNotIn(primary, self.primaries())
        self.assert_no_write_is_lost()
        self.assert_password_is_hidden(PASSWORD)

        address = self.kubelet.resolve("ringfort")[0]
        with self.assertRaises(redis.AuthenticationError):
            redis.Redis(address, **self.tls).get("greeting")
        with self.assertRaises(redis.ConnectionError):
            redis.Redis(address, password=PASSWORD).get("greeting")
        metrics = self.scrape()
        self.assertCountEqual(metrics, self.pods(SERVERS))
        for text in metrics.values():
            self.assertIn("redis_up 1", text)

        # The backup of a replicated release goes into a new cluster.
        self.create_backup_claim()
        self.run_job("save", "backup")
        self.uninstall()
        self.install(**values, mode="cluster", members=2, proxy={"enabled": True})
        self.run_job("load", "restore")
        self.assert_no_write_is_lost()
        self.upgrade(shards=4)
        self.assert_no_write_is_lost()
        self.run_job("save-cluster", "backup")
        self.assertEqual(len(self.backups()), 2)

    def test_a_standalone_node_keeps_its_data_and_the_newest_backups(self):
        self.create_backup_claim()
        backup = {"enabled": True, "existingClaim": "backups", "keep": 2}
        self.install(
            mode="standalone", auth={"enabled": False}, backup=backup, config="maxmemory 1mb"
        )
        with self.writer():
            self.upgrade(maxmemoryPercent=50)
        self.assert_no_write_is_lost()
        memory = self.service().info("memory")
        self.assertAlmostEqual(memory["maxmemory"] / memory["total_system_memory"], 0.5, places=3)

        taken = []
        for number in range(3):
            self.service().set("number", number)
            self.run_job(f"backup-{number}", "backup")
            taken.append(self.backups()[-1])
        self.assertEqual(self.backups(), taken[1:])

        self.service().flushall()
        job = self.sh(
            "kubectl create job older --from=cronjob/ringfort-restore --dry-run=client -o json"
        )
        job = json.loads(job)
        (container,) = job["spec"]["template"]["spec"]["containers"]
        container["env"].append({"name": "BACKUP", "value": f"ringfort/{taken[1]}"})
        self.api.request("POST", "/apis/batch/v1/namespaces/default/jobs", job)
        self.sh("kubectl wait job/older --for=condition=complete --timeout=100s")
        self.assertEqual(self.service().get("number"), "1")
        self.assert_no_write_is_lost()

        self.upgrade(backup={"schedule": "* * * * *"})
        eventually("a scheduled backup is taken", lambda: taken[1] not in self.backups())

    def test_required_spreading_leaves_a_fourth_member_pending_on_three_hosts(self):
        self.kubelet.held = {f"ringfort-{number}" for number in range(4)}
        self.helm("install", members=4, spread={"required": True})
        eventually(
            "the scheduler gives up on a pod",
            lambda: "anti-affinity" in json.dumps([it["status"] for it in self.pods().values()]),
        )
        placed = eventually(
            "the others have hosts",
            lambda: (
                len(pods := [it for it in self.pods().values() if "nodeName" in it["spec"]]) == 3
                and pods
            ),
        )
        self.assert_on_different_hosts(placed)

    def test_an_upgrade_that_would_split_the_pods_is_refused(self):
        self.kubelet.held = {f"ringfort-{number}" for number in range(3)}
        self.helm("install", synchronous=True, auth={"password": "first"})
        for values, reason in [
            ({"mode": "cluster"}, "cannot change mode from replicated to cluster"),
            ({"synchronous": False}, "cannot change synchronous from true to false"),
            ({"tls": {"enabled": True, "existingSecret": "tls"}}, "cannot change tls.enabled"),
            ({"auth": {"password": "second"}}, "differs from the password in the Secret"),
        ]:
            self.assertIn(reason, self.helm("upgrade", "--reuse-values", check=False, **values))
        self.assertIn("REVISION: 2", self.helm("upgrade", "--reuse-values", members=3))
