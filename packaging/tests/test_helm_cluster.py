"""The chart's cluster mode: its hooks, failovers, restarts and rolling updates."""

from release import ROLLOUT_S, ReleaseTest
from support import eventually, run

CLUSTER = {"mode": "cluster", "proxy": {"enabled": True, "replicas": 1}}
SEED = "ringfort-shard-0-0"


class Cluster(ReleaseTest):
    def assert_layout(self, shards, members):
        """Each StatefulSet is one shard with an equal share of the slots, and no write is lost."""
        self.wait_for_rollout()
        check = ("podman", "exec", SEED, "ringfort", "cluster", "check", "127.0.0.1:6379")
        eventually("the check passes", lambda: self.succeeds(*check))
        found = {}
        for line in run("podman", "exec", SEED, "redis-cli", "cluster", "nodes").splitlines():
            identity, address, _, primary, *rest = line.split()
            shard = found.setdefault(identity if primary == "-" else primary, {"pods": []})
            shard["pods"].append(address.split(",")[1].split(".")[0])
            if primary == "-":
                ranges = [[int(end) for end in it.split("-")] for it in rest[4:]]
                shard["slots"] = sum(it[-1] - it[0] + 1 for it in ranges)
        wanted = [
            [f"ringfort-shard-{shard}-{member}" for member in range(members)]
            for shard in range(shards)
        ]
        self.assertEqual(sorted(sorted(it["pods"]) for it in found.values()), wanted)
        self.assertCountEqual(self.pods(), [pod for shard in wanted for pod in shard])
        for shard in found.values():
            self.assertAlmostEqual(shard["slots"], 16384 / shards, delta=16384 / shards * 0.03)
        self.assert_no_write_is_lost()

    def succeeds(self, *words):
        return run("sh", "-c", '"$@" && echo passed', "-", *words, check=False).endswith("passed")

    def primary_of(self, shard):
        (primary,) = (it for it in self.primaries() if it.startswith(f"ringfort-shard-{shard}-"))
        return primary

    def update_all_nodes(self, **values):
        old = self.identities()
        with self.writer():
            self.upgrade(podAnnotations={"update": min(old)}, **values)
        self.assertFalse(old & self.identities())

    def test_shards_and_members_are_added_drained_and_added_again_with_old_volumes(self):
        # Without --wait, the hook runs before the pods do.
        self.helm("install", **CLUSTER, members=2)
        self.write()
        self.assert_layout(3, 2)
        first = self.identities()
        for shards in (4, 3, 4):
            with self.writer():
                self.upgrade(shards=shards)
            self.assert_layout(shards, 2)
        self.assertLess(first, self.identities())

        # The member that the next upgrade removes becomes a primary.
        self.replace(SEED)
        self.assertEqual(self.primary_of(0), "ringfort-shard-0-1")
        with self.writer():
            self.upgrade(shards=3, members=1)
        self.assert_layout(3, 1)
        with self.writer():
            self.sh("helm rollback ringfort --wait", timeout=ROLLOUT_S)
        self.assert_layout(4, 2)

        # Slots migrate while primaries hand over.
        self.update_all_nodes(shards=5)
        self.assert_layout(5, 2)

    def test_keys_survive_an_update_a_failover_and_a_change_of_all_addresses(self):
        self.install(**CLUSTER, members=2)
        for shard in range(3):
            pods = [pod for name, pod in self.pods().items() if f"-shard-{shard}-" in name]
            self.assert_on_different_hosts(pods)
        self.update_all_nodes()
        self.assert_layout(3, 2)

        self.write()
        primary = self.primary_of(1)
        self.kubelet.held.add(primary)
        self.lose(primary)
        eventually("its replica has taken over", lambda: len(self.primaries()) == 3)
        self.write()
        self.kubelet.held.clear()
        self.assert_layout(3, 2)

        self.write()
        self.lose(*self.pods())
        self.assert_layout(3, 2)

        # A pod that has lost its identity joins by itself.
        self.write()
        primary = self.primary_of(2)
        self.kubelet.held.add(primary)
        self.lose(primary, with_volumes=True)
        eventually("its replica has taken over", lambda: len(self.primaries()) == 3)
        self.kubelet.held.clear()
        self.assert_layout(3, 2)

        self.uninstall()

    def test_every_host_is_replaced_with_its_volumes(self):
        self.install(**CLUSTER, members=2)
        self.replace_every_host()
        self.assert_layout(3, 2)

    def test_every_host_of_a_synchronous_cluster_is_replaced_with_its_volumes(self):
        self.install(**CLUSTER, synchronous=True)
        self.replace_every_host()
        self.assert_layout(3, 3)

    def test_a_synchronous_cluster_loses_no_write_in_any_failure(self):
        self.install(**CLUSTER, synchronous=True)
        self.assertEqual(self.node(self.primary_of(0)).info()["quorum_connected_members"], 3)
        for fail in (lambda: self.lose(self.primary_of(0)), lambda: self.lose(*self.pods())):
            with self.writer():
                fail()
                self.wait_for_rollout()
            self.assert_layout(3, 3)
        self.update_all_nodes()
        for shards in (4, 3, 4):
            with self.writer():
                self.upgrade(shards=shards)
            self.assert_layout(shards, 3)
        self.assertEqual(self.node(self.primary_of(3)).info()["quorum_connected_members"], 3)
