"""Installs, upgrades and removes the chart with Helm, with the real StatefulSet controller."""

import base64
import shlex

from charts import ChartTestCase
from cluster import CommandError
from kubelet import Kubelet
from support import wait_for

TLS = {"tls": {"enabled": True}}


class ReleaseTest(ChartTestCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.cluster.start_controllers("statefulset")

    def names(self, kinds):
        return sorted(found["metadata"]["name"] for found in self.get(kinds)["items"])

    def secrets(self):
        found = self.get("secrets", "--selector=app.kubernetes.io/name=flota")["items"]
        return {secret["metadata"]["name"]: secret["data"] for secret in found}

    def wait_for_pods(self, names):
        wait_for(lambda: self.names("pods") == names, lambda: self.kubectl("get", "pods,events"), 180)

    def test_a_second_release_cannot_back_up_to_the_same_claim(self):
        values = {"replicaCount": 0, "backup": {"existingClaim": "backups"}}
        self.helm("install", values)
        with self.assertRaisesRegex(CommandError, "CronJob flota-backup .* a claim of its own"):
            self.helm("install", values, release="staging")
        self.helm("install", values | {"backup": {"existingClaim": "other"}}, release="staging")
        self.helm("upgrade", values)
        owners = self.kubectl("get", "cronjobs", '--output=jsonpath={..env[?(@.name=="FLOTA_BACKUP_OWNER")].value}')
        self.assertEqual(owners.split(), [f"{self.namespace}/flota", f"{self.namespace}/staging-flota"])

    def test_the_controller_creates_admitted_pods_and_their_claims_outlive_them(self):
        # The longest name, which must still fit into the labels that the controller adds.
        name = "a" * 52
        # No pod becomes ready here, so only Parallel creates all three.
        self.helm("install", {"fullnameOverride": name, "podManagementPolicy": "Parallel"})
        self.wait_for_pods([f"{name}-{number}" for number in range(3)])

        self.helm("upgrade", {"replicaCount": 1}, "--reuse-values")
        self.wait_for_pods([f"{name}-0"])
        # The garbage collector deletes only claims that have an owner.
        claims = [claim["metadata"] for claim in self.get("persistentvolumeclaims")["items"]]
        self.assertEqual([claim.get("ownerReferences") for claim in claims], [None] * 3)
        self.assertEqual([claim.get("deletionTimestamp") for claim in claims], [None] * 3)

    def test_an_upgrade_that_scales_in_and_changes_the_pod_stops_one_broker_at_a_time(self):
        kubelet = Kubelet(self.cluster, self.namespace)
        self.helm("install")
        kubelet.settle()
        self.helm("upgrade", {"replicaCount": 1, "maxmemory": "600Mi"})
        self.assertEqual(kubelet.settle(), [[2], [1], [0]])

    def test_generated_secrets_survive_upgrade_and_reinstallation(self):
        self.helm("install", TLS)
        secrets, template = self.secrets(), self.get("statefulset/flota")["spec"]["template"]
        self.assertEqual(sorted(secrets), ["flota-auth", "flota-dashboard", "flota-signing", "flota-tls"])
        self.assertRegex(base64.b64decode(secrets["flota-signing"]["keys"]), rb"\A[0-9a-f]{64}\n\Z")

        self.helm("upgrade", TLS | {"replicaCount": 5})
        self.assertEqual(self.secrets(), secrets)
        self.assertEqual(self.get("statefulset/flota")["spec"]["template"], template, "scaling restarts the brokers")

        with self.assertRaisesRegex(CommandError, "restore tls.serverName"):
            self.helm("upgrade", {"tls": {"enabled": True, "serverName": "other.internal"}})
        with self.assertRaisesRegex(CommandError, "restore the previous secretKey"):
            self.helm("upgrade", {"auth": {"secretKey": "other"}})

        self.cluster.helm("uninstall", "flota", "--namespace", self.namespace)
        self.assertEqual(self.names("deployments"), [])
        kinds = "statefulsets,services,serviceaccounts,roles,rolebindings,networkpolicies,poddisruptionbudgets"
        self.assertEqual(self.names(kinds), ["default"])
        self.helm("install", TLS)
        self.assertEqual(self.secrets(), secrets)

    def test_applying_a_second_rendering_cannot_change_the_secrets(self):
        self.cluster.install_chart(self.namespace)
        secrets = self.secrets()
        with self.assertRaisesRegex(CommandError, "field is immutable"):
            self.cluster.install_chart(self.namespace)
        self.assertEqual(self.secrets(), secrets)

    def test_rendering_with_existing_secrets_is_repeatable(self):
        own = {"enabled": True, "existingSecret": "mine"}
        values = {"auth": own, "signing": own, "tls": own | {"serverName": "broker.internal"}}
        for given in (values, values | {"dashboard": own}):
            self.assertEqual(self.helm("template", given), self.helm("template", given))

    def test_the_notes_print_the_dashboards_token(self):
        (command,) = (line for line in self.helm("install").splitlines() if "get secret" in line)
        token = base64.b64decode(self.secrets()["flota-dashboard"]["token"]).decode()
        self.assertEqual(self.cluster.kubectl(*shlex.split(command)[1:]).strip(), token)

    def test_a_new_server_configuration_restarts_the_brokers(self):
        self.helm("install", {"serverConfig": "appendfsync always"})
        template = self.get("statefulset/flota")["spec"]["template"]
        self.helm("upgrade", {"serverConfig": "appendfsync everysec"})
        self.assertNotEqual(self.get("statefulset/flota")["spec"]["template"], template)

    def test_upgrades_keep_the_size_when_the_autoscaler_takes_over(self):
        autoscaled = {"autoscaling": {"enabled": True}}
        self.helm("install")
        # The second upgrade comes before the autoscaler has changed the size.
        for _ in range(2):
            self.helm("upgrade", autoscaled)
            self.assertEqual(self.get("statefulset/flota")["spec"]["replicas"], 3)

        self.kubectl("scale", "statefulset/flota", "--replicas=6")
        self.helm("upgrade", autoscaled | {"maxmemory": "600Mi"})
        self.assertEqual(self.get("statefulset/flota")["spec"]["replicas"], 6)

    def test_a_fleet_that_began_with_an_autoscaler_leaves_the_size_to_it(self):
        autoscaled = {"autoscaling": {"enabled": True}}
        self.helm("install", autoscaled)
        self.helm("upgrade", autoscaled | {"maxmemory": "600Mi"})
        self.kubectl("scale", "statefulset/flota", "--replicas=6")
        for revision in (1, 2):
            self.cluster.helm("rollback", "flota", revision, "--namespace", self.namespace)
            self.assertEqual(self.get("statefulset/flota")["spec"]["replicas"], 6)

    def test_the_notes_warn_once_about_the_image(self):
        self.assertEqual(self.helm("install").count("is published"), 1)
