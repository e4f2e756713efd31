"""The chart's replicated mode: failovers, restarts and rolling updates."""

import redis
from release import SERVERS, ReleaseTest
from support import eventually

SENTINELS = [f"ringfort-sentinel-{number}" for number in range(3)]
# With this timeout, only a handover can replace a primary within a test.
NO_FAILURE_DETECTION = {"failureTimeoutMs": 600_000}
NO_PERSISTENCE = {"persistence": {"enabled": False}}


class Replicated(ReleaseTest):
    def primary(self):
        (primary,) = self.primaries()
        return primary

    def assert_recovers(self):
        self.wait_for_rollout()
        self.assert_no_write_is_lost()
        self.assertEqual(len(self.primaries()), 1)
        self.write()

    def update_all_pods(self, **values):
        old = self.identities(SERVERS)
        with self.writer():
            self.upgrade(podAnnotations={"update": min(old)}, **values)
        self.assertFalse(old & self.identities(SERVERS))
        self.assert_no_write_is_lost()

    def test_a_rolling_update_loses_no_write_even_without_volumes(self):
        self.install(**NO_PERSISTENCE, **NO_FAILURE_DETECTION)
        self.assert_on_different_hosts(self.pods().values())
        self.assert_on_different_hosts(self.pods("=sentinel").values())
        password = self.secret("ringfort", "password")
        self.update_all_pods(config="maxclients 1234", proxy={"config": "backend timeout 20000"})
        self.assertEqual(self.node(self.primary()).config_get("maxclients"), {"maxclients": "1234"})
        self.assertEqual(self.secret("ringfort", "password"), password)

        self.uninstall()

    def test_an_update_does_not_stop_the_primary_while_its_replica_is_down(self):
        """Kubernetes deletes the pod with the highest ordinal although another one is unready."""
        self.install(members=2, **NO_PERSISTENCE, **NO_FAILURE_DETECTION)
        self.replace("ringfort-0")
        self.assertEqual(self.primary(), "ringfort-1")
        with self.writer():
            self.kubelet.held.add("ringfort-0")
            self.lose("ringfort-0")
            self.helm("upgrade", "--reuse-values", config="maxclients 1234")
            eventually("the primary waits", lambda: "must complete" in self.log("ringfort-1"))
            self.assertEqual(self.primary(), "ringfort-1")
            self.kubelet.held.clear()
            self.wait_for_rollout()
        self.assert_no_write_is_lost()

    def test_a_primary_that_restarts_empty_does_not_wipe_its_replicas(self):
        self.install(**NO_PERSISTENCE)
        self.write()
        for restart in (self.crash, self.lose):
            old = self.primary()
            restart(old)
            self.assert_recovers()
            self.assertNotEqual(self.primary(), old)

        # The sentinels forget everything, at a time when the first pod is not the primary.
        if self.primary() == "ringfort-0":
            self.lose("ringfort-0")
            self.assert_recovers()
        primary = self.primary()
        self.lose(*SENTINELS)
        self.assert_recovers()
        self.assertEqual(self.primary(), primary)

        # With nothing left to protect, the release starts again empty.
        self.lose(*self.pods())
        self.wait_for_rollout()
        self.assertIsNone(self.service().get(self.acknowledged[0]))
        self.assertTrue(self.service().set("greeting", "hello"))

    def test_the_latest_data_survives_failovers_and_a_change_of_all_addresses(self):
        self.install()
        self.write()
        # The first primary misses a failover and later writes.
        self.kubelet.held.add("ringfort-0")
        self.lose("ringfort-0")
        eventually("a replica has taken over", self.primaries)
        self.write()
        primary = self.primary()
        (replica,) = {"ringfort-1", "ringfort-2"} - {primary}

        # All pods fail, and the one with the old data and role returns first.
        self.kubelet.held = {primary, replica}
        self.lose(primary, replica, *SENTINELS)
        eventually("the first pod runs", lambda: self.role("ringfort-0"))
        eventually(
            "the sentinels refuse to promote it",
            lambda: any("no-good-slave" in self.log(sentinel) for sentinel in SENTINELS),
        )
        self.assertEqual(self.role("ringfort-0"), "slave")
        self.kubelet.held.clear()
        self.assert_recovers()
        self.assertEqual(self.primary(), primary)

        # All data pods fail, and the primary loses its volume too.
        self.kubelet.held.add(primary)
        self.lose(*self.pods())
        self.lose(primary, with_volumes=True)
        self.kubelet.held.clear()
        self.assert_recovers()
        self.assertNotEqual(self.primary(), primary)

    def test_every_host_is_replaced_with_its_volumes(self):
        self.install()
        self.replace_every_host()
        self.assert_recovers()

    def test_every_host_of_a_synchronous_shard_is_replaced_with_its_volumes(self):
        self.install(synchronous=True)
        self.replace_every_host()
        self.assert_recovers()

    def test_the_newest_replica_replaces_a_primary_without_its_volume(self):
        """Regression: the first replica was promoted, although it had missed writes."""
        self.install()
        self.write()
        self.kubelet.held = {"ringfort-1"}
        self.lose("ringfort-1")
        self.write()
        self.kubelet.held |= {"ringfort-0", "ringfort-2"}
        self.lose("ringfort-0", "ringfort-2")
        self.lose("ringfort-0", with_volumes=True)
        self.kubelet.held.clear()
        self.assert_recovers()
        self.assertEqual(self.primary(), "ringfort-2")

    def test_a_pod_can_get_the_address_of_a_missing_one(self):
        """Regression: the sentinels do not promote a node under the name that its address once had."""
        self.install(**NO_PERSISTENCE)
        self.write()
        address = self.kubelet.pods["ringfort-0"].address
        self.kubelet.held.add("ringfort-0")
        self.lose("ringfort-0")
        (first,) = eventually("a replica has taken over", self.primaries)
        (second,) = {"ringfort-1", "ringfort-2"} - {first}
        self.kubelet.reused[first] = address
        with self.writer():
            for pod in (first, second):
                old = self.kubelet.pods[pod]
                self.sh(f"kubectl delete pod {pod} --wait=false")
                eventually(
                    f"{pod} is replaced",
                    lambda old=old: old.has_ended and self.kubelet.pods[old.name].is_ready,
                )
        self.assertEqual(self.kubelet.pods[self.primary()].address, address)
        for sentinel in SENTINELS:
            self.assertNotRegex(self.log(sentinel), r"\+switch-master main \S+ 6379 ringfort-0")
        self.kubelet.held.clear()
        self.assert_recovers()

    def test_members_are_added_and_removed_even_if_one_is_the_primary(self):
        self.install(members=2, **NO_FAILURE_DETECTION)
        with self.writer():
            old = self.identities()
            self.upgrade(members=3)
            self.assertLess(old, self.identities())
            self.node("ringfort-2").config_set("replica-priority", 1)
            sentinels = [self.connect(self.kubelet.pods[it].address, 26379) for it in SENTINELS]
            eventually(
                "the sentinels prefer the new member",
                lambda: all(
                    any(it["slave-priority"] == 1 for it in sentinel.sentinel_slaves("main"))
                    for sentinel in sentinels
                ),
            )
            self.replace("ringfort-0")
            self.assertEqual(self.primary(), "ringfort-2")
            self.upgrade(members=2)
            self.upgrade(members=3)
        self.assert_recovers()

    def test_synchronous_replication_loses_no_write_in_any_failure(self):
        self.install()
        self.update_all_pods(synchronous=True)
        self.assertEqual(self.node(self.primary()).info()["quorum_connected_members"], 3)
        for fail in (
            lambda: self.crash(self.primary()),
            lambda: self.lose(self.primary(), with_volumes=True),
            lambda: self.lose(*self.pods(), *SENTINELS),
        ):
            with self.writer():
                fail()
                self.wait_for_rollout()
            self.assert_no_write_is_lost()
        self.update_all_pods()

        primary = self.primary()
        self.kubelet.held = self.pods().keys() - {primary}
        self.lose(*self.kubelet.held)
        with self.assertRaisesRegex(redis.ResponseError, "NOREPLICAS|UNCOMMITTED"):
            self.node(primary).set("greeting", "hello")
