"""Plays the kubelet for the pods of one StatefulSet, and records which of them stop together."""

import time
from datetime import UTC, datetime

from support import wait_for

# Keeps a deleted pod until the test lets its drain end.
FINALIZER = "flota.test/draining"
LONG_AGO = "2020-01-01T00:00:00Z"


class Kubelet:
    """Acts only during its methods. A started pod has been ready for long, so that tests need not wait for it."""

    def __init__(self, cluster, namespace, name="flota"):
        self._cluster, self._name = cluster, name
        self._pods = f"/api/v1/namespaces/{namespace}/pods"
        self._set = f"/apis/apps/v1/namespaces/{namespace}/statefulsets/{name}"

    def pods(self):
        """Returns the pods by ordinal."""
        items = self._cluster.request("GET", self._pods)["items"]
        own = (pod for pod in items if pod["metadata"]["name"].rpartition("-")[0] == self._name)
        return {int(pod["metadata"]["name"].rpartition("-")[2]): pod for pod in own}

    def uids(self):
        return {ordinal: pod["metadata"]["uid"] for ordinal, pod in self.pods().items()}

    def stopping(self):
        return sorted(ordinal for ordinal, pod in self.pods().items() if "deletionTimestamp" in pod["metadata"])

    def set_ready(self, ordinal, ready=True, since=LONG_AGO):
        self._patch(ordinal, {"metadata": {"finalizers": [FINALIZER]}})
        condition = {"type": "Ready", "status": str(ready), "lastTransitionTime": since}
        self._patch(ordinal, {"status": {"phase": "Running", "conditions": [condition]}}, "/status")

    def set_ready_now(self, ordinal):
        """Returns the time that the pod's status gives."""
        now = int(time.time())
        self.set_ready(ordinal, since=datetime.fromtimestamp(now, UTC).isoformat())
        return now

    def end_drain(self, ordinal):
        self._patch(ordinal, {"metadata": {"finalizers": None}})

    def wait_for_controller(self):
        """Returns the StatefulSet once the controller has acted on its latest specification."""

        def observed():
            found = self._cluster.request("GET", self._set)
            return found["status"].get("observedGeneration") == found["metadata"]["generation"] and found

        return wait_for(observed, "the controller does not see the StatefulSet", 180)

    def settle(self):
        """Runs the pods until the fleet is up to date. Returns the groups of ordinals that were stopping together."""
        stops = []

        def step():
            found, pods = self.wait_for_controller(), self.pods()
            if stopping := self.stopping():
                stops.append(stopping)
                for ordinal in stopping:
                    self.end_drain(ordinal)
                return False
            for ordinal, pod in pods.items():
                if pod["status"]["phase"] == "Pending":
                    self.set_ready(ordinal)
            revisions = {
                ordinal: pod["metadata"]["labels"]["controller-revision-hash"] for ordinal, pod in pods.items()
            }
            return revisions == dict.fromkeys(range(found["spec"]["replicas"]), found["status"]["updateRevision"])

        wait_for(step, lambda: f"the fleet has the pods {list(self.pods())} after the stops {stops}", 180)
        return stops

    def _patch(self, ordinal, patch, part=""):
        self._cluster.request("PATCH", f"{self._pods}/{self._name}-{ordinal}{part}", patch)
