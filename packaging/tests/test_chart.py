"""The Helm chart's templates, schema and scripts. These tests need no root and no Kubernetes."""

import base64
import json
import os
import re
import shutil
import subprocess
import tempfile
import unittest
from hashlib import sha256
from itertools import product
from pathlib import Path

import yaml

SOURCE = Path(__file__).resolve().parents[2]
CHART = SOURCE / "containers/chart"
HELM = SOURCE / ".tools/bin/helm"

MODES = ["standalone", "replicated", "cluster"]
EVERYTHING = (
    "tls.enabled=true,tls.existingSecret=certificate,tls.authClients=true,serviceMonitor.enabled=true,"
    "serviceMonitor.labels.team=data,backup.enabled=true,backup.existingClaim=backups,"
    "spread.required=true,image.pullSecrets={registry},podLabels.team=data,podAnnotations.team=data,"
    "nodeSelector.disk=ssd,tolerations[0].operator=Exists,priorityClassName=high,"
    "persistence.storageClass=fast,service.annotations.team=data"
)
TIER = "tier.size=20gb,persistence.size=63Gi"
REQUEST = "resources.requests.ephemeral-storage"
LIMIT = "resources.limits.ephemeral-storage"

# Values, and a part of the error message.
REJECTED = {
    "mode=sentinel": "mode",
    "replicas=3": "replicas",
    "auth.pasword=secret": "pasword",
    "maxmemoryPercent=100": "maxmemoryPercent",
    "persistence.size=8GB": "size",
    "backup.keep=0": "keep",
    "affinity.nodeAfinity.key=value": "nodeAfinity",
    "serviceAccount.annotations.team=data": "needs serviceAccount.create",
    r"podLabels.app\.kubernetes\.io/name=cache": "podLabels cannot change app.kubernetes.io/name",
    "mode=cluster,podLabels.ringfort/shard=first": "podLabels cannot change ringfort/shard",
    "mode=cluster,podLabels.ringfort/seed=no": "podLabels cannot change ringfort/seed",
    "fullnameOverride=Cache": "fullnameOverride",
    f"fullnameOverride={'x' * 41}": "fullnameOverride",
    "image.digest=latest": "digest",
    "persistence.appendfsync=true": "appendfsync",
    "members=1": "at least 2 members",
    "mode=cluster,shards=2": "at least 3 shards",
    "mode=cluster,persistence.enabled=false": "needs persistence.enabled",
    "mode=cluster,service.type=LoadBalancer": "cannot follow a cluster's redirections",
    "mode=standalone,proxy.enabled=true": "needs mode=cluster",
    "synchronous=true,members=2": "needs members=3",
    "synchronous=true,mode=standalone": "needs members=3",
    "synchronous=true,persistence.enabled=false": "needs persistence.enabled",
    "auth.password=secret,auth.existingSecret=mine": "set either",
    "auth.password=secret,auth.enabled=false": "need auth.enabled",
    "tls.enabled=true": "needs tls.existingSecret",
    "tls.existingSecret=certificate": "need tls.enabled",
    "resources.limits=null": "needs resources.limits.memory",
    "backup.enabled=true": "needs backup.existingClaim",
    "tier.volume.enabled=true": "needs tier.size",
    f"{TIER},tier.volume.storageClass=local": "needs tier.volume.enabled",
    f"{TIER},tier.volume.size=30Gi": "size",
    f"{TIER},{REQUEST}=30gb": f"{REQUEST} must be a quantity",
    f"{TIER},{LIMIT}=Gi": f"{LIMIT} must be a quantity",
}


class UniqueKeyLoader(yaml.CSafeLoader):
    """Rejects a repeated key, which is invalid YAML although Helm and PyYAML accept it."""

    def construct_mapping(self, node, deep=False):
        keys = [key.value for key, _ in node.value]
        assert len(keys) == len(set(keys)), f"a key is repeated: {keys}"
        return super().construct_mapping(node, deep)


def helm(*words):
    # No cluster is contacted, whatever the user's configuration says.
    environment = {**os.environ, "KUBECONFIG": os.devnull}
    return subprocess.run(
        [HELM, *words], capture_output=True, text=True, check=False, env=environment
    )


def pod_templates(objects):
    """Returns the template of each object that creates pods, by the object's kind and name."""
    specs = {key: it.get("spec", {}) for key, it in objects.items()}
    specs = {key: it.get("jobTemplate", {}).get("spec", it) for key, it in specs.items()}
    return {key: it["template"] for key, it in specs.items() if "template" in it}


def sources(pod):
    """Returns the pod's references to the ConfigMaps and Secrets that it uses."""
    (container,) = pod["spec"]["containers"]
    found = [it.get("configMap") or it.get("secret") for it in pod["spec"]["volumes"]]
    variables = [it for it in container["env"] if it["name"] != "OTHER_PASSWORD"]
    found += [it.get("valueFrom", {}).get("secretKeyRef") for it in variables]
    return [it for it in found if it]


def images(objects):
    specs = [pod["spec"] for pod in pod_templates(objects).values()]
    return {
        it["image"] for spec in specs for it in spec["containers"] + spec.get("initContainers", [])
    }


def leaves(values, prefix=""):
    """Yields the dotted name of each value that the chart defines, but not of Kubernetes's fields."""
    for key, value in values.items():
        if value and isinstance(value, dict) and key not in ("resources", "podSecurityContext"):
            yield from leaves(value, f"{prefix}{key}.")
        else:
            yield prefix + key


@unittest.skipUnless(
    HELM.exists() or "CI" in os.environ, "Helm is not installed, which needs micromamba"
)
class Chart(unittest.TestCase):
    def render(self, *settings, release="ringfort", chart=CHART, options=()):
        done = helm("template", release, chart, *options, *(f"--set={it}" for it in settings))
        self.assertEqual(done.returncode, 0, done.stderr)
        objects = [it for it in yaml.load_all(done.stdout, UniqueKeyLoader) if it]
        return {f"{it['kind']}/{it['metadata']['name']}": it for it in objects}

    def refusal(self, *settings, chart=CHART):
        done = helm("template", chart, *(f"--set={it}" for it in settings))
        self.assertNotEqual(done.returncode, 0, settings)
        return done.stderr

    def node(self, *settings, **arguments):
        """Returns the resources of a data node, and the source of its tier's volume."""
        pod = pod_templates(self.render(*settings, **arguments))["StatefulSet/ringfort"]["spec"]
        volumes = {it.pop("name"): it for it in pod["volumes"]}
        return pod["containers"][0].get("resources"), volumes.get("tier")

    def directory(self):
        return Path(self.enterContext(tempfile.TemporaryDirectory()))

    def copy_of_chart(self):
        return shutil.copytree(CHART, self.directory() / "chart")

    def values_file(self, text):
        """Returns the option for a values file. Helm types its values differently from `--set`."""
        path = self.directory() / "values.yaml"
        path.write_text(text)
        return f"--values={path}"

    def warnings(self, **values):
        """Returns the warnings in the notes that an installation prints."""
        values = self.values_file(json.dumps(values))
        done = helm("install", "ringfort", CHART, "--dry-run=client", values)
        self.assertEqual(done.returncode, 0, done.stderr)
        return re.findall("^WARNING: (.*)", done.stdout.split("\nNOTES:\n")[1], re.MULTILINE)

    def replaced_by(self, base, change):
        """Returns the existing workloads whose pods a change of the values replaces."""
        old, new = pod_templates(self.render(base)), pod_templates(self.render(base, change))
        return {key for key in old if old[key] != new[key] and not key.startswith("Job/")}

    def test_every_mode_passes_the_linter(self):
        for mode in MODES:
            done = helm("lint", "--strict", CHART, f"--set=mode={mode},{EVERYTHING}")
            self.assertEqual(done.returncode, 0, done.stdout)

    def test_each_mode_has_its_workloads(self):
        shards = [f"StatefulSet/ringfort-shard-{number}" for number in range(3)]
        cluster = [*shards, "Job/ringfort-drain", "Job/ringfort-join"]
        proxy = "Deployment/ringfort-proxy"
        for settings, workloads in {
            "mode=standalone": ["StatefulSet/ringfort"],
            "mode=replicated": ["StatefulSet/ringfort", "StatefulSet/ringfort-sentinel", proxy],
            "mode=cluster": cluster,
            "mode=cluster,proxy.enabled=true": [*cluster, proxy],
        }.items():
            self.assertCountEqual(pod_templates(self.render(settings)), workloads)

    def test_impossible_values_are_rejected_with_a_reason(self):
        for settings, reason in REJECTED.items():
            with self.subTest(settings):
                done = helm("template", CHART, f"--set={settings}")
                self.assertNotEqual(done.returncode, 0)
                self.assertIn(reason, done.stderr)

    def test_the_longest_release_name_leaves_room_for_the_controllers_suffixes(self):
        objects = self.render("mode=cluster,shards=101,members=1", EVERYTHING, release="x" * 53)
        self.assertLessEqual(max(len(it["metadata"]["name"]) for it in objects.values()), 52)

    def test_only_a_name_above_the_limit_is_shortened(self):
        """Regression: every release name that Helm accepts gets a name of its own."""
        # Installed releases depend on these exact names.
        for release, name in {
            "x" * 31: "x" * 31 + "-ringfort",
            "ringfort" * 5: "ringfort" * 5,
            "x" * 32: "x" * 31 + "-" + sha256(b"x" * 32).hexdigest()[:8],
            "x" * 53: "x" * 31 + "-" + sha256(b"x" * 53).hexdigest()[:8],
        }.items():
            self.assertIn(f"Service/{name}", self.render(release=release))

    def test_fullname_override_replaces_the_name_everywhere(self):
        for mode in MODES:
            objects = self.render(f"mode={mode},fullnameOverride=cache", EVERYTHING, release="shop")
            self.assertNotIn("shop-ringfort", json.dumps(objects))
            for key in objects:
                self.assertRegex(key, "/cache(-|$)")

    def test_an_upgrade_cannot_change_the_name(self):
        # `lookup` needs an API server, so this copy of the chart reads its result from a file.
        chart = self.copy_of_chart()
        installed = self.render()["StatefulSet/ringfort"]
        (chart / "installed.json").write_text(json.dumps({"items": [installed]}))
        checks = chart / "templates/checks.yaml"
        lookup = 'lookup "apps/v1" "StatefulSet" .Release.Namespace ""'
        checks.write_text(
            checks.read_text().replace(lookup, '.Files.Get "installed.json" | fromJson')
        )

        done = helm("template", "ringfort", chart, "--is-upgrade", "--set=fullnameOverride=cache")
        self.assertIn("cannot change the name from ringfort to cache", done.stderr)
        self.render("fullnameOverride=ringfort", chart=chart, options=["--is-upgrade"])
        self.render(
            "fullnameOverride=cache", release="other", chart=chart, options=["--is-upgrade"]
        )

    def test_pod_settings_reach_every_pod(self):
        for mode in MODES:
            for key, pod in pod_templates(self.render(f"mode={mode}", EVERYTHING)).items():
                with self.subTest(key):
                    self.assertEqual(pod["metadata"]["labels"]["team"], "data")
                    self.assertEqual(pod["metadata"]["annotations"]["team"], "data")
                    self.assertEqual(pod["spec"]["nodeSelector"], {"disk": "ssd"})
                    self.assertEqual(pod["spec"]["tolerations"], [{"operator": "Exists"}])
                    self.assertEqual(pod["spec"]["priorityClassName"], "high")
                    self.assertEqual(pod["spec"]["imagePullSecrets"], [{"name": "registry"}])

    def test_scaling_replaces_no_data_pod_or_proxy(self):
        cluster = "mode=cluster,proxy.enabled=true"
        self.assertEqual(self.replaced_by(cluster, "shards=5,members=2"), set())
        self.assertEqual(
            self.replaced_by("mode=replicated", "members=5"), {"StatefulSet/ringfort-sentinel"}
        )

    def test_a_changed_configuration_replaces_only_the_pods_that_read_it(self):
        for change, workload in {
            "config=maxclients 100": "StatefulSet/ringfort",
            "proxy.config=maxclients 100": "Deployment/ringfort-proxy",
        }.items():
            self.assertEqual(self.replaced_by("mode=replicated", change), {workload})

    def test_the_password_is_only_in_the_secret(self):
        for mode in MODES:
            objects = self.render(f"mode={mode},auth.password=open sesame", EVERYTHING)
            encoded = objects.pop("Secret/ringfort")["data"]["password"]
            self.assertEqual(base64.b64decode(encoded), b"open sesame")
            self.assertNotRegex(json.dumps(objects), f"sesame|{encoded}")

    def test_a_rollback_is_refused_if_it_would_change_the_password(self):
        """Regression: a hook compares the revision's password with that of the running pods."""
        in_cluster = ["--api-versions=batch/v1/Job"]
        objects = self.render(EVERYTHING, options=in_cluster)
        data = objects["Secret/ringfort-rollback"]["data"]
        self.assertEqual(data, objects["Secret/ringfort"]["data"])
        password = base64.b64decode(data["password"]).decode()
        revision = self.directory()
        (revision / "password").write_text(password)
        (container,) = pod_templates(objects)["Job/ringfort-rollback"]["spec"]["containers"]
        command = [word.replace("/revision", str(revision)) for word in container["command"]]
        for variables, status in [
            ({"REDISCLI_AUTH": password}, 0),
            ({"REDISCLI_AUTH": "changed"}, 1),
            ({}, 0),
        ]:
            environment = {"PATH": os.environ["PATH"], **variables}
            done = subprocess.run(command, env=environment, capture_output=True, check=False)
            self.assertEqual(done.returncode, status, done.stderr)
        own = self.render("auth.existingSecret=mine", options=in_cluster)
        self.assertNotIn("Job/ringfort-rollback", own)
        self.assertNotIn("Job/ringfort-rollback", self.render())

    def test_a_second_password_is_accepted_only_while_the_secret_has_one(self):
        """Regression: the password can change while pods with the old one are still running."""
        for other, wanted in {
            "": "",
            "b c": 'user default on "\\x3e\\x61" "\\x3e\\x62\\x20\\x63" ~* &* +@all\n',
        }.items():
            printed = subprocess.check_output(
                ["bash", "-c", 'source "$0"; with_other_password', CHART / "scripts/common.sh"],
                env={**os.environ, "REDISCLI_AUTH": "a", "OTHER_PASSWORD": other},
                text=True,
            )
            self.assertEqual(printed, wanted)

    def test_an_empty_password_stops_a_script(self):
        """An empty `requirepass` would turn authentication off."""
        script = 'source "$0"; directives+=("$(with_password requirepass)"); echo started'
        done = subprocess.run(
            ["bash", "-c", script, CHART / "scripts/common.sh"],
            env={**os.environ, "REDISCLI_AUTH": ""},
            capture_output=True,
            text=True,
            check=False,
        )
        self.assertEqual((done.returncode, done.stdout), (1, ""))
        self.assertIn("password in the Secret is empty", done.stderr)

    def run_backup_script(self, name, volume, **variables):
        """Runs a script with a `ringfort` that backs up KEYS keys, and prints what it restores."""
        programs = self.directory()
        stubs = {
            "ringfort": """[ "$1" = backup ] || exec echo "$2"
                mkdir "$3"; echo "\\"keys\\": $KEYS," >"$3/manifest.json"
                """,
            "date": 'echo "202701${DAY}T030000Z"',
        }
        for program, text in stubs.items():
            (programs / program).write_text(f"#!/bin/sh\n{text}")
            (programs / program).chmod(0o755)
        path = f"{programs}:{os.environ['PATH']}"
        settings = {"PATH": path, "BACKUP_VOLUME": str(volume), "RELEASE": "old", "KEEP": "2"}
        return subprocess.run(
            ["bash", CHART / "scripts" / name, "server"],
            env=settings | variables,
            capture_output=True,
            text=True,
            check=False,
        )

    def test_empty_backups_neither_displace_nor_hide_the_others(self):
        """Regression: the backups of a new, empty release leave those of the old one usable."""
        volume = self.directory()

        def back_up(day, keys):
            done = self.run_backup_script("backup.sh", volume, DAY=str(day), KEYS=str(keys))
            self.assertEqual(done.returncode, 0, done.stderr)

        def restored(**variables):
            return self.run_backup_script("restore.sh", volume, **variables).stdout.strip()

        back_up(10, keys=0)
        self.assertEqual(restored(), "old/20270110T030000Z")
        for day in (11, 12, 13):
            back_up(day, keys=70)
        self.assertEqual(restored(), "old/20270113T030000Z")
        for day in (14, 15, 16):
            back_up(day, keys=0)
        days = sorted(backup.name[6:8] for backup in volume.glob("old/2*"))
        self.assertEqual(days, ["12", "13", "15", "16"])
        refused = self.run_backup_script("restore.sh", volume)
        self.assertEqual((refused.returncode, refused.stdout), (1, ""))
        self.assertIn("BACKUP to old/20270113T030000Z", refused.stderr)
        self.assertEqual(restored(BACKUP="old/20270116T030000Z"), "old/20270116T030000Z")

    def test_small_backups_neither_displace_nor_hide_the_last_full_one(self):
        """Regression: a release whose clients write before the restore keeps the old backup."""
        volume = self.directory()

        def back_up(*sizes):
            for day, keys in sizes:
                done = self.run_backup_script("backup.sh", volume, DAY=str(day), KEYS=str(keys))
                self.assertEqual(done.returncode, 0, done.stderr)
            return sorted(backup.name[6:8] for backup in volume.glob("old/2*"))

        self.assertEqual(
            back_up((10, 900), (11, 800), (12, 5), (13, 6), (14, 7)), ["11", "13", "14"]
        )
        refused = self.run_backup_script("restore.sh", volume)
        self.assertEqual((refused.returncode, refused.stdout), (1, ""))
        self.assertIn("BACKUP to old/20270111T030000Z", refused.stderr)
        self.assertEqual(back_up((15, 200)), ["11", "14", "15"])
        restored = self.run_backup_script("restore.sh", volume)
        self.assertEqual(restored.stdout.strip(), "old/20270115T030000Z")
        self.assertEqual(back_up((16, 400)), ["15", "16"])

    def test_crlf_endings_do_not_change_what_is_installed(self):
        """Regression: a chart with CRLF endings yields the same scripts and checksums."""
        chart = self.copy_of_chart()
        for path in chart.rglob("*.*"):
            path.write_bytes(path.read_bytes().replace(b"\n", b"\r\n"))
        for mode in MODES:
            settings = f"mode={mode},auth.password=secret,{EVERYTHING}"
            objects = self.render(settings, chart=chart)
            self.assertNotIn("\r", "".join(objects["ConfigMap/ringfort-files"]["data"].values()))
            self.assertEqual(objects, self.render(settings))

    def test_git_checks_the_chart_out_with_lf_endings(self):
        """Regression: `core.autocrlf`, the default on Windows, does not apply to the chart."""
        repository = self.directory()
        shutil.copy(SOURCE / ".gitattributes", repository)
        shutil.copytree(CHART, repository / "containers/chart")
        # A Git hook's variables would point these commands at the project's own repository.
        environment = {"PATH": os.environ["PATH"]}
        for words in ("init", "add .", "-c core.autocrlf=true checkout-index --all --prefix=out/"):
            command = ["git", *words.split()]
            subprocess.run(
                command, cwd=repository, env=environment, capture_output=True, check=True
            )
        files = list((repository / "out/containers/chart").rglob("*.*"))
        self.assertTrue(files)
        self.assertEqual([it.name for it in files if b"\r" in it.read_bytes()], [])

    def test_appendfsync_no_needs_no_quotes(self):
        """Regression: YAML's false, which an unquoted `no` is, selects that policy."""
        values = self.values_file("persistence: {appendfsync: no}")
        files = self.render(options=[values])["ConfigMap/ringfort-files"]["data"]
        self.assertIn("appendfsync no", files["node.conf"].splitlines())

    def test_only_data_nodes_get_a_tier(self):
        objects = self.render("mode=replicated", TIER)
        lines = objects["ConfigMap/ringfort-files"]["data"]["node.conf"].splitlines()
        self.assertLessEqual({"tier-dir /tier", "tier-size 20gb"}, set(lines))
        sets = {key: it for key, it in objects.items() if key.startswith("StatefulSet/")}
        self.assertEqual(len(sets), 2)
        for key, it in sets.items():
            volumes = [volume["name"] for volume in it["spec"]["template"]["spec"]["volumes"]]
            self.assertEqual("tier" in volumes, not key.endswith("-sentinel"), key)

    def test_a_tier_changes_only_the_pods_of_data_nodes(self):
        self.assertEqual(self.replaced_by("mode=replicated", TIER), {"StatefulSet/ringfort"})
        self.assertEqual(
            self.replaced_by("mode=cluster,proxy.enabled=true", f"{TIER},tier.volume.enabled=true"),
            {f"StatefulSet/ringfort-shard-{number}" for number in range(3)},
        )

    def test_a_tier_on_the_hosts_disk_is_requested(self):
        requests = {"cpu": "500m", "memory": "1Gi", "ephemeral-storage": "20Gi"}
        resources = {"requests": requests, "limits": {"memory": "1Gi"}}
        self.assertEqual(self.node(TIER), (resources, {"emptyDir": {}}))
        resources, _ = self.node("tier.size=100mb,resources=null,maxmemoryPercent=0")
        self.assertEqual(resources, {"requests": {"ephemeral-storage": "100Mi"}})
        self.assertNotIn("ephemeral", json.dumps(self.render()))

    def test_the_request_for_a_tier_never_lowers_the_users_own(self):
        for settings, request in {
            f"{REQUEST}=1Gi": "20Gi",
            f"{REQUEST}=21G": "20Gi",
            f"{REQUEST}=22G": "22G",
            f"{REQUEST}=20480Mi": "20480Mi",
            f"{REQUEST}=0.5Ti": "0.5Ti",
            f"{REQUEST}=3e10": "3e10",
            f"{REQUEST}={20 * 2**30 - 1}": "20Gi",
            f"{REQUEST}=0,{LIMIT}=20Gi": "20Gi",
            # Kubernetes then requests the limit.
            f"{LIMIT}=30Gi": None,
        }.items():
            with self.subTest(settings):
                resources, _ = self.node(TIER, settings)
                self.assertEqual(resources["requests"].get("ephemeral-storage"), request)
        values = self.values_file("resources: {requests: {ephemeral-storage: 30000000000}}")
        resources, _ = self.node(TIER, options=[values])
        self.assertEqual(resources["requests"]["ephemeral-storage"], 30_000_000_000)

    def test_a_limit_below_the_tier_is_refused_unless_the_request_is_skipped(self):
        for limit in ("20G", "20479Mi", 0):
            message = self.refusal(TIER, f"{LIMIT}={limit}")
            self.assertIn(f"{LIMIT} is below tier.size=20gb; raise it to at least 20Gi", message)
            self.assertIn("tier.skipStorageRequest=true", message)
        resources, _ = self.node(TIER, f"{LIMIT}=1Gi,tier.skipStorageRequest=true")
        self.assertEqual(resources, self.node(f"{LIMIT}=1Gi")[0])

    def test_a_tiers_own_volume_has_room_for_the_file_system(self):
        base = f"tier.volume.enabled=true,persistence.enabled=false,{LIMIT}=1Mi"
        for size, storage in {"64mb": "1Gi", "900mb": "2Gi", "1000gb": "1101Gi"}.items():
            resources, volume = self.node(base, f"tier.size={size}")
            spec = {
                "accessModes": ["ReadWriteOnce"],
                "resources": {"requests": {"storage": storage}},
            }
            self.assertEqual(volume, {"ephemeral": {"volumeClaimTemplate": {"spec": spec}}})
            self.assertNotIn("ephemeral-storage", resources["requests"])

    def test_the_manuals_values_for_a_tier_select_its_storage_class(self):
        section = (SOURCE / "docs/helm.md").read_text().split("## Data larger than memory\n")[1]
        values = self.values_file(section.split("```yaml\n")[1].split("```")[0])
        _, volume = self.node("persistence.storageClass=network", options=[values])
        spec = volume["ephemeral"]["volumeClaimTemplate"]["spec"]
        self.assertEqual(spec["storageClassName"], "local-ssd")
        self.assertEqual(spec["resources"], {"requests": {"storage": "23Gi"}})

    def test_the_persistent_volume_must_hold_a_rewrite_of_memory_and_tier(self):
        own = "maxmemoryPercent=0,config="
        for settings, gibibytes in {
            "mode=standalone": 63,
            "mode=cluster,tier.volume.enabled=true": 63,
            "resources.limits.memory=16Gi": 96,
            "config=maxmemory 10gb": 63,
            f"{own}maxmemory 1gb\n MaxMemory  10GB\n# maxmemory 2gb\nmaxmemory-samples 5": 90,
            f"{own}maxmemory 10g,resources=null": 88,
            f"{own}maxmemory 50%,resources.limits.memory=16Gi": 84,
            f"{own}maxmemory 0,resources.limits.memory=16Gi": 108,
            f"{own},resources=null": 60,
            "config=auto-aof-rewrite-percentage 50": 52,
            "config=auto-aof-rewrite-percentage 0": 63,
        }.items():
            with self.subTest(settings):
                self.render(TIER, settings, f"persistence.size={gibibytes}Gi")
                message = self.refusal(TIER, settings, f"persistence.size={gibibytes - 1}Gi")
                self.assertIn(f"set persistence.size={gibibytes}Gi,", message)

    def test_only_a_persistent_volume_beside_a_tier_is_checked(self):
        self.render("resources.limits.memory=64Gi")
        self.render("tier.size=100gb,persistence.enabled=false")

    def test_an_installed_release_with_a_tier_can_keep_its_volumes(self):
        """`helm upgrade --reuse-values` lacks the newer keys, and cannot change the claims."""
        chart = self.copy_of_chart()
        values = yaml.safe_load((CHART / "values.yaml").read_text())
        values["tier"] = {"size": "20gb"}
        del values["persistence"]["skipSizeCheck"]
        (chart / "values.yaml").write_text(json.dumps(values))
        self.assertIn("set persistence.skipSizeCheck=true", self.refusal(chart=chart))
        objects = self.render("persistence.skipSizeCheck=true", chart=chart)
        (claim,) = objects["StatefulSet/ringfort"]["spec"]["volumeClaimTemplates"]
        self.assertEqual(claim["spec"]["resources"], {"requests": {"storage": "8Gi"}})

    def test_a_numeric_image_tag_keeps_its_digits(self):
        """Regression: a date or a build number is a valid tag."""
        for option in ("--set=image.tag=20261230", self.values_file("image: {tag: 20261230}")):
            self.assertEqual(images(self.render(options=[option])), {"ringfort:20261230"})

    def test_an_image_tag_that_yaml_has_altered_is_rejected(self):
        for tag in ("1.0", "1.10", "1234e56"):
            done = helm("template", CHART, self.values_file(f"image: {{tag: {tag}}}"))
            self.assertNotEqual(done.returncode, 0, tag)
            self.assertRegex(done.stderr, "image.tag")

    def test_an_image_digest_replaces_the_tag(self):
        digest = "sha256:" + "0a" * 32
        objects = self.render(f"mode=cluster,proxy.enabled=true,image.digest={digest}", EVERYTHING)
        self.assertEqual(images(objects), {f"ringfort@{digest}"})

    def test_a_label_that_the_chart_also_sets_appears_once(self):
        """Regression: the user's labels are merged with the chart's, not appended to them."""
        label = r"app\.kubernetes\.io/name"
        base = "auth.enabled=false,serviceMonitor.enabled=true"
        self.assertEqual(self.render(base, f"podLabels.{label}=ringfort"), self.render(base))
        monitor = self.render(base, f"serviceMonitor.labels.{label}=mine")[
            "ServiceMonitor/ringfort"
        ]
        self.assertEqual(monitor["metadata"]["labels"]["app.kubernetes.io/name"], "mine")

    def test_affinity_is_added_to_the_spreading_rules(self):
        required = "requiredDuringSchedulingIgnoredDuringExecution"
        hosts = {"matchExpressions": [{"key": "disk", "operator": "Exists"}]}
        term = {"topologyKey": "zone", "labelSelector": {"matchLabels": {"app": "batch"}}}
        nodes = {"nodeAffinity": {required: {"nodeSelectorTerms": [hosts]}}}
        affinity = {**nodes, "podAntiAffinity": {required: [term]}}
        values = self.values_file(json.dumps({"affinity": affinity}))
        for mode in MODES:
            plain = pod_templates(self.render(f"mode={mode}", EVERYTHING))
            changed = pod_templates(self.render(f"mode={mode}", EVERYTHING, options=[values]))
            for key, pod in changed.items():
                wanted = nodes
                if "Job/" not in key:
                    own = plain[key]["spec"]["affinity"]["podAntiAffinity"]
                    rules = {**own, required: [term, *own.get(required, [])]}
                    wanted = {**nodes, "podAntiAffinity": rules}
                self.assertEqual(pod["spec"]["affinity"], wanted, key)

    def test_pods_use_an_existing_service_account_without_its_token(self):
        objects = self.render(
            "mode=cluster,proxy.enabled=true,serviceAccount.name=mine", EVERYTHING
        )
        self.assertNotIn("ServiceAccount/mine", objects)
        for pod in pod_templates(objects).values():
            self.assertEqual(pod["spec"]["serviceAccountName"], "mine")
            self.assertFalse(pod["spec"]["automountServiceAccountToken"])

    def test_the_drain_does_not_wait_for_a_service_account_that_the_chart_creates(self):
        account = "serviceAccount.create=true,serviceAccount.annotations.team=data"
        objects = self.render("mode=cluster", account, EVERYTHING)
        metadata = objects["ServiceAccount/ringfort"]["metadata"]
        self.assertEqual(metadata["annotations"], {"team": "data"})
        for key, pod in pod_templates(objects).items():
            wanted = None if key == "Job/ringfort-drain" else "ringfort"
            self.assertEqual(pod["spec"].get("serviceAccountName"), wanted, key)

    def test_values_reused_from_the_first_chart_suffice(self):
        """`helm upgrade --reuse-values` ignores the new chart's defaults."""
        chart = self.copy_of_chart()
        values = yaml.safe_load((CHART / "values.yaml").read_text())
        del values["fullnameOverride"], values["affinity"], values["serviceAccount"]
        del values["image"]["digest"], values["jobs"]["allowEviction"]
        del values["tier"], values["persistence"]["skipSizeCheck"]
        (chart / "values.yaml").write_text(json.dumps(values))
        for mode in MODES:
            settings = f"mode={mode},auth.password=secret,{EVERYTHING}"
            self.assertEqual(self.render(settings, chart=chart), self.render(settings))

    def test_the_notes_warn_of_an_overridden_maxmemory(self):
        """Regression: `maxmemoryPercent` does not override `config` silently."""
        config = "maxmemory-policy allkeys-lru\n  MaxMemory 1gb\n# port 1\nsave 60 1"
        warning = "the chart overrides maxmemory in config. To use yours, set maxmemoryPercent=0."
        self.assertEqual(self.warnings(config=config), [warning])
        self.assertEqual(self.warnings(config=config, maxmemoryPercent=0), [])

    def test_the_notes_warn_of_other_overridden_directives_without_their_arguments(self):
        proxy = {"config": "backend timeout 1\nbackend sentinels other:26379\nbackend  auth secret"}
        self.assertEqual(
            self.warnings(config="appendonly no\nrequirepass secret", proxy=proxy),
            [
                "the chart overrides appendonly in config.",
                "the chart overrides requirepass in config.",
                "the chart overrides backend auth in proxy.config.",
            ],
        )

    def test_the_first_sync_of_argo_cd_waits_for_nothing_that_it_creates(self):
        """Regression: the drain, which Argo CD also runs before an installation, can start then."""
        early = {}
        for mode in MODES:
            objects = self.render(f"mode={mode},serviceAccount.create=true", EVERYTHING)
            for key, pod in pod_templates(objects).items():
                hooks = objects[key]["metadata"].get("annotations", {}).get("helm.sh/hook", "")
                if "pre-" in hooks:
                    early[key] = pod
                else:
                    self.assertFalse(any(it.get("optional") for it in sources(pod)), key)
        self.assertEqual(list(early), ["Job/ringfort-drain"])
        drain = early["Job/ringfort-drain"]
        self.assertEqual([it.get("optional") for it in sources(drain)], [True] * 3)
        self.assertNotIn("serviceAccountName", drain["spec"])

    def test_the_drain_is_skipped_only_without_any_trace_of_the_release(self):
        """Regression: a first sync needs no cluster, and a failed drain fails a later sync."""
        objects = self.render("mode=cluster")
        (container,) = pod_templates(objects)["Job/ringfort-drain"]["spec"]["containers"]
        tool = container["command"][container["command"].index("ringfort") :]
        for has_files, resolves in product((False, True), repeat=2):
            home = self.directory()
            stubs = {
                "ringfort": 'echo ringfort "$@"; exit 7',
                "getent": f"exit {0 if resolves else 2}",
            }
            for name, script in stubs.items():
                (home / name).write_text(f"#!/bin/sh\n{script}\n")
                (home / name).chmod(0o755)
            for name in objects["ConfigMap/ringfort-files"]["data"] if has_files else []:
                (home / name).touch()
            done = subprocess.run(
                [it.replace("/etc/ringfort", str(home)) for it in container["command"]],
                env={"PATH": f"{home}:{os.environ['PATH']}", "DOMAIN": "pods"},
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                check=False,
            )
            with self.subTest(has_files=has_files, resolves=resolves):
                if has_files or resolves:
                    self.assertEqual((done.returncode, done.stdout.split()), (7, tool))
                else:
                    self.assertEqual(done.returncode, 0, done.stderr)
                    self.assertIn("nothing to drain", done.stdout)

    def test_a_helm_upgrade_never_skips_the_drain(self):
        objects = self.render("mode=cluster", EVERYTHING, options=["--is-upgrade"])
        drain = pod_templates(objects)["Job/ringfort-drain"]
        (container,) = drain["spec"]["containers"]
        self.assertEqual(container["command"][:3], ["ringfort", "cluster", "remove"])
        # It reads none of those files, which an upgrade from an earlier chart has yet to create.
        optional = [it.get("name") for it in sources(drain) if it.get("optional")]
        self.assertEqual(optional, ["ringfort-files"])

    def test_a_resize_evicts_keys_only_with_consent(self):
        for allows in [False, True]:
            settings = f"mode=cluster,jobs.allowEviction={json.dumps(allows)}"
            pods = pod_templates(self.render(settings, options=["--is-upgrade"]))
            for job in ["Job/ringfort-drain", "Job/ringfort-join"]:
                (container,) = pods[job]["spec"]["containers"]
                self.assertEqual("--allow-eviction" in container["command"], allows)

    def test_argo_cd_never_prunes_a_shard(self):
        objects = self.render("mode=cluster,shards=4")
        for shard in range(4):
            annotations = objects[f"StatefulSet/ringfort-shard-{shard}"]["metadata"]["annotations"]
            self.assertEqual(annotations, {"argocd.argoproj.io/sync-options": "Prune=false"})

    def test_a_version_from_flux_gives_valid_labels_and_replaces_no_pod(self):
        """Flux can append the source's revision to the chart's version."""
        chart = self.copy_of_chart()
        description = yaml.safe_load((chart / "Chart.yaml").read_text())
        description["version"] += "+0123456789ab"
        (chart / "Chart.yaml").write_text(json.dumps(description))
        for mode in MODES:
            objects = self.render(f"mode={mode}", chart=chart)
            self.assertEqual(pod_templates(objects), pod_templates(self.render(f"mode={mode}")))
            for it in objects.values():
                self.assertRegex(it["metadata"]["labels"]["helm.sh/chart"], r"^[-.\w]{1,63}$")

    def test_the_manuals_values_for_openshift_leave_the_ids_unset(self):
        section = (SOURCE / "docs/helm.md").read_text().split("## OpenShift\n")[1]
        values = self.values_file(section.split("```yaml\n")[1].split("```")[0])
        for mode in MODES:
            objects = self.render(f"mode={mode}", EVERYTHING, options=[values])
            for pod in pod_templates(objects).values():
                context = pod["spec"]["securityContext"]
                self.assertFalse(context.keys() & {"runAsUser", "runAsGroup", "fsGroup"})
                self.assertTrue(context["runAsNonRoot"])

    def test_the_manual_lists_exactly_the_values(self):
        page = (SOURCE / "docs/helm.md").read_text()
        rows = page.split("## Values\n")[1].split("\n## ")[0].splitlines()
        cells = " ".join(row.split("|")[1] for row in rows if row.startswith("| `"))
        values = yaml.safe_load((CHART / "values.yaml").read_text())
        self.assertCountEqual(re.findall("`(.*?)`", cells), leaves(values))

    def test_every_example_of_the_manual_is_tested(self):
        sections = re.split("^#+ ", (SOURCE / "docs/helm.md").read_text(), flags=re.MULTILINE)
        examples = [it.split("\n")[0] for it in sections for _ in range(it.count("```bash"))]
        tested = re.findall(
            r'run_example\("(.*?)"', Path(__file__).with_name("test_helm.py").read_text()
        )
        self.assertCountEqual(examples, set(tested))
