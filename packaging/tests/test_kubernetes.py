"""kubernetes.yaml under Kubernetes's API server and controllers, in a private network namespace.

There is no kubelet, so no container runs: the tests set each pod's readiness.
"""

import json

import yaml
from control_plane import ControlPlaneTest
from support import DEADLINE_S, SOURCE, commands_of, eventually

MANIFEST = SOURCE / "containers/kubernetes.yaml"
PODS = [f"ringfort-{number}" for number in range(6)]


class Kubernetes(ControlPlaneTest):
    CONTROLLERS = "statefulset,disruption"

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
