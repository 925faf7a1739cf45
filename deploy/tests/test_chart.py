"""The chart's output, checked by a real API server."""

import json
import re
import tomllib

from charts import EXAMPLE, SIDECAR, ChartTestCase, broker_pod, component, dashboard_pod, every, one
from cluster import CHART, CommandError
from support import ROOT

FLEET = {"flota-fleet": "flota"}
OTHER_NAMESPACE = {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "billing"}}}
OFF = {"enabled": False}
ON = {"enabled": True}

OPTIONS = {
    "defaults": {},
    "generated TLS": {"tls": ON},
    "existing secrets": {
        "auth": {"existingSecret": "mine", "secretKey": "redis-password"},
        "signing": {"existingSecret": "mine", "secretKey": "announce.keys"},
        "tls": ON | {"existingSecret": "my-tls", "serverName": "broker.internal", "authClients": False},
    },
    "autoscaler": {
        "autoscaling": ON
        | {
            "targetCPU": 0.5,
            "extraMetrics": [
                {
                    "type": "Pods",
                    "pods": {"metric": {"name": "used"}, "target": {"type": "AverageValue", "averageValue": 9}},
                }
            ],
        }
    },
    "policies": {
        "discovery": {"port": 65535, "extraTargets": ["listeners.billing.svc:63000", "[fd00::1]:63001"]},
        "networkPolicy": {
            "extraClients": [OTHER_NAMESPACE],
            "egress": ON | {"extraListeners": [OTHER_NAMESPACE], "apiServer": {"cidrs": ["10.0.0.1/32"]}},
        },
    },
    "values of a release without metrics": {"metrics": None, "dashboard": None},
    "dashboard": {"dashboard": {"existingSecret": "mine", "keyNamespace": "123", "extraArgs": ["--expect-brokers=3"]}},
    "no persistence": {"persistence": OFF},
    "everything off": dict.fromkeys(
        ("auth", "signing", "drain", "networkPolicy", "podDisruptionBudget", "metrics"), OFF
    )
    | {"rbac": {"create": False}, "serviceAccount": {"create": False, "name": "default"}},
    "ids from the platform": {"podSecurityContext": dict.fromkeys(("runAsUser", "runAsGroup", "fsGroup"))},
    "empty sections": dict.fromkeys(("podLabels", "podAnnotations", "extraEnv", "affinity", "livenessProbe")),
    "text that looks like another type": {
        "fullnameOverride": "null",
        "discovery": {"name": "123", "label": {"key": "on", "value": "true"}},
        "networkPolicy": {"serviceLabel": "no"},
    },
    "pod settings": {
        "image": {"repository": "localhost:5000/broker", "digest": "sha256:" + "0" * 64},
        "imagePullSecrets": [{"name": "pull"}],
        "serverConfig": '  appendfsync always\r\n# "quoted": text',
        "persistence": {"storageClass": "-", "whenScaled": "Delete"},
        "podDisruptionBudget": {"maxUnavailable": "25%"},
        "nodeSelector": {"pool": "brokers"},
        "tolerations": [{"key": "pool", "operator": "Exists"}],
        "topologySpreadConstraints": [
            {"topologyKey": "rack", "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {}}
        ],
        "podLabels": {"team": "orders"},
        "podAnnotations": {"note": "a: b"},
        "extraEnv": [{"name": "FLOTA_ALLOW", "value": "10.0.0.0/8"}],
        "extraVolumes": [{"name": "more", "emptyDir": {}}],
        "extraVolumeMounts": [{"name": "more", "mountPath": "/more"}],
    },
}

# The values, and a part of the error.
REFUSED = [
    ({"replicas": 3}, "'replicas' not allowed"),
    ({"drain": {"timeoutSeconds": "2m"}}, "/drain/timeoutSeconds"),
    ({"drain": {"timeoutSeconds": 10}}, "use at least 30"),
    ({"maxmemory": "1Gi"}, "lower maxmemory or raise the limit"),
    ({"maxmemory": "512m"}, "write it like 512Mi"),
    ({"maxmemory": 0}, "set it to at least 16Mi"),
    ({"serverConfig": "appendfsync always\nmaxmemory 1gb"}, "use the value maxmemory instead"),
    ({"resources": {"limits": {"memory": "1GB"}}}, "not a Kubernetes quantity"),
    ({"resources": None}, "set resources.limits.memory or maxmemory"),
    ({"persistence": {"size": "8GB"}}, "write it like 8Gi"),
    ({"persistence": {"whenScaled": "Delete"}, "drain": OFF}, "persistence.whenScaled=Retain"),
    ({"autoscaling": ON, "drain": OFF}, "set drain.enabled=true"),
    ({"autoscaling": ON | {"minReplicas": 9}}, "raise the maximum"),
    ({"autoscaling": ON | {"targetCPU": 80}}, "write it like 600m"),
    ({"autoscaling": ON, "drain": {"timeoutSeconds": 1771}}, "use at most 1770"),
    ({"autoscaling": ON | {"memory": ON}, "metrics": OFF}, "set metrics.enabled=true"),
    ({"autoscaling": {"memory": {"targetPercent": 80}}}, "/autoscaling/memory/targetPercent"),
    ({"tls": {"existingSecret": "mine"}}, "set tls.enabled=true"),
    ({"tls": ON | {"existingSecret": "mine"}}, "needs tls.serverName"),
    ({"serviceAccount": {"create": False}}, "set serviceAccount.name"),
    ({"fullnameOverride": "1st.fleet"}, "set fullnameOverride"),
    ({"image": {"repository": "broker:1.0"}}, "move that to image.tag"),
    ({"discovery": {"extraTargets": ["listeners"]}}, "write each target as HOST:PORT"),
    ({"discovery": {"extraTargets": ["a:1"]}, "networkPolicy": {"egress": ON}}, "networkPolicy.egress.extraListeners"),
    ({"discovery": {"label": {"key": "app.kubernetes.io/name"}}}, "choose another key"),
    ({"metrics": {"port": 6379}}, "choose another"),
    ({"metrics": OFF | {"podMonitor": ON}}, "set metrics.enabled=true"),
    ({"podLabels": {"flota-ingress": "open"}}, "remove it"),
    ({"extraEnv": [{"name": "FLOTA_DRAIN_ON_STOP", "value": "1h"}]}, "use the matching setting"),
]


class ChartTest(ChartTestCase):
    def assert_pod_is_admitted(self, pod):
        # A dry run does not create the chart's service account, and a pod needs one that exists.
        pod["spec"] |= {"serviceAccountName": "default", "serviceAccount": "default"}
        self.dry_run(json.dumps(pod))

    def test_each_option_passes_the_restricted_level(self):
        for name, values in OPTIONS.items():
            with self.subTest(name):
                objects = self.render(values)
                if every(objects, "Deployment"):
                    self.assert_pod_is_admitted(dashboard_pod(objects))
                pod = broker_pod(objects)
                self.assert_pod_is_admitted(pod)
                self.assertIn(tuple(variables(pod)["FLOTA_SELECTOR"].split("=")), pod["metadata"]["labels"].items())

    def test_a_privileged_pod_is_refused(self):
        values = {"securityContext": {"privileged": True, "allowPrivilegeEscalation": True}}
        with self.assertRaisesRegex(CommandError, "would violate PodSecurity"):
            self.render(values)
        pod = broker_pod(self.render())
        pod["spec"]["containers"][0]["securityContext"] |= values["securityContext"]
        with self.assertRaisesRegex(CommandError, "forbidden: violates PodSecurity"):
            self.assert_pod_is_admitted(pod)

    def test_bad_values_are_refused_with_the_remedy(self):
        for values, remedy in REFUSED:
            with self.subTest(values), self.assertRaisesRegex(CommandError, remedy):
                self.helm("template", values)

    def test_long_release_names_fit_and_stay_distinct(self):
        names = {one(self.render({"tls": ON}, "a" * 52 + end), "StatefulSet")["metadata"]["name"] for end in "xy"}
        self.assertEqual([len(name) for name in names], [52, 52])

    def test_selectors_ports_and_grace_period_agree(self):
        values = {"port": 7000, "discovery": {"port": 7001}, "drain": {"timeoutSeconds": 600}, "autoscaling": ON}
        objects = self.render(values)
        pod, brokers = broker_pod(objects), one(objects, "StatefulSet")
        labels, env = pod["metadata"]["labels"], variables(pod)
        service = one(component(objects, "broker"), "Service")
        scaler = one(objects, "HorizontalPodAutoscaler")["spec"]

        self.assertLessEqual(service["spec"]["selector"].items(), labels.items())
        self.assertTrue(selects(one(objects, "PodDisruptionBudget")["spec"]["selector"], labels))
        self.assertIn(tuple(env["FLOTA_SELECTOR"].split("=")), labels.items())
        self.assertEqual(
            (service["metadata"]["name"], service["spec"]["clusterIP"]), (brokers["spec"]["serviceName"], "None")
        )

        ports = {port["name"]: port["containerPort"] for port in pod["spec"]["containers"][0]["ports"]}
        self.assertEqual(ports, {"redis": 7000, "announce": 7001, "metrics": 9464})
        self.assertEqual([(port["port"], port["targetPort"]) for port in service["spec"]["ports"]], [(7000, "redis")])
        self.assertEqual((env["FLOTA_LISTEN"], env["FLOTA_DISCOVER"]), ("0.0.0.0:7000", "0.0.0.0:7001"))
        self.assertEqual(env["REDIS_BROADCAST_PORT"], "7001")
        self.assertTrue(allowed(objects, labels, labels, "TCP", 7000) and allowed(objects, labels, labels, "UDP", 7001))

        self.assertEqual((env["FLOTA_DRAIN_ON_STOP"], pod["spec"]["terminationGracePeriodSeconds"]), ("600s", 630))
        self.assertEqual(scaler["scaleTargetRef"]["name"], brokers["metadata"]["name"])
        self.assertEqual(
            scaler["behavior"]["scaleDown"]["policies"], [{"type": "Pods", "value": 1, "periodSeconds": 630}]
        )
        self.assertNotRegex(self.helm("template", values, "--show-only=templates/statefulset.yaml"), r"\n  replicas:")

    def test_the_metrics_port_is_probed_scraped_and_allowed(self):
        prometheus = {"app": "prometheus"}
        objects = self.render({"metrics": {"port": 9000, "scrapers": [{"podSelector": {"matchLabels": prometheus}}]}})
        pod = broker_pod(objects)
        container, labels = pod["spec"]["containers"][0], pod["metadata"]["labels"]
        self.assertEqual(variables(pod)["FLOTA_METRICS"], "0.0.0.0:9000")
        self.assertEqual(container["readinessProbe"]["httpGet"]["path"], "/readyz")
        self.assertEqual(pod["metadata"]["annotations"]["prometheus.io/port"], "9000")
        self.assertTrue(allowed(objects, prometheus, labels, "TCP", 9000))
        self.assertFalse(
            allowed(objects, prometheus, labels, "TCP", 6379) or allowed(objects, FLEET, labels, "TCP", 9000)
        )

        exporter = broker_pod(self.render({"podAnnotations": {"prometheus.io/port": "9121"}}))
        self.assertEqual(exporter["metadata"]["annotations"]["prometheus.io/port"], "9121")
        without = broker_pod(self.render({"metrics": OFF}))
        self.assertNotIn("FLOTA_METRICS", variables(without))
        self.assertEqual(without["spec"]["containers"][0]["readinessProbe"]["exec"]["command"][1], "health")

    def test_every_pod_gets_the_labels_and_annotations(self):
        labels, annotations = {"team": "true", "empty": ""}, {"note": "a: b"}
        values = {"podLabels": labels, "podAnnotations": annotations, "replicaCount": 1}
        values |= {"backup": {"existingClaim": "backups"}, "drain": {"checkScaleIn": "always"}}
        components = set()
        for found in self.render(values) + self.render(values | {"replication": ON}):
            if pod := found.get("spec", {}).get("jobTemplate", found).get("spec", {}).get("template"):
                name = labels_of(pod)["app.kubernetes.io/component"]
                components.add(name)
                with self.subTest(found["metadata"]["name"]):
                    self.assertLessEqual(labels.items(), labels_of(pod).items())
                    self.assertLessEqual(annotations.items(), pod["metadata"].get("annotations", {}).items())
                    self.assertEqual(FLEET.items() <= labels_of(pod).items(), name != "sentinel")
                    self.assertEqual("prometheus.io/port" in pod["metadata"]["annotations"], name == "broker")
        self.assertEqual(components, {"broker", "sentinel", "backup", "scale-in", "dashboard"})

    def test_each_pod_monitor_selects_its_own_pods(self):
        monitors = self.pod_monitors({"metrics": {"podMonitor": ON | {"labels": {"release": "prometheus"}}}})
        objects = self.render()
        pods = [broker_pod(objects), dashboard_pod(objects)]
        for monitor, own in zip(monitors, pods, strict=True):
            self.assertEqual(monitor["metadata"]["labels"]["release"], "prometheus")
            self.assertEqual([pod for pod in pods if selects(monitor["spec"]["selector"], labels_of(pod))], [own])
            ports = [port["name"] for port in own["spec"]["containers"][0]["ports"]]
            self.assertIn(monitor["spec"]["podMetricsEndpoints"][0]["port"], ports)

    def test_the_dashboard_is_a_client_of_the_fleet_and_no_broker(self):
        prometheus = {"app": "prometheus"}
        values = {"dashboard": {"clients": [{"podSelector": {"matchLabels": prometheus}}]}}
        objects = self.render(values | {"networkPolicy": {"egress": ON}})
        broker, dash = labels_of(broker_pod(objects)), labels_of(dashboard_pod(objects))
        for found in objects:
            spec = found.get("spec", {})
            if selector := spec.get("selector") or spec.get("podSelector"):
                is_selected = selector.get("matchLabels", selector).items() <= dash.items()
                self.assertEqual(is_selected, found in component(objects, "dashboard"), found)
        for source, target, protocol, port, expected in [
            (broker, dash, "UDP", 63000, True),
            (dash, broker, "TCP", 6379, True),
            (prometheus, dash, "TCP", 8630, True),
            (FLEET, dash, "TCP", 8630, False),
            (FLEET, dash, "UDP", 63000, False),
            (dash, FLEET, "TCP", 8080, False),
        ]:
            self.assertEqual(allowed(objects, source, target, protocol, port), expected, (source, target, port))

    def test_the_dashboard_is_on_if_its_token_lasts_and_read_only_by_default(self):
        own = {"existingSecret": "mine"}
        for values, changes in [
            ({}, [False]),
            ({"dashboard": {"allowChanges": True}}, [True]),
            ({"dashboard": OFF}, []),
            ({"auth": own, "signing": own}, []),
            ({"auth": own, "signing": own, "dashboard": own}, [False]),
            ({"auth": own, "signing": own, "dashboard": ON}, [False]),
        ]:
            with self.subTest(values):
                pods = [found["spec"]["template"]["spec"] for found in every(self.render(values), "Deployment")]
                self.assertEqual(["--allow-changes" in pod["containers"][0]["command"] for pod in pods], changes)

    def test_maxmemory_follows_the_memory_limit(self):
        for values, size in [
            ({}, 512 << 20),
            ({"resources": {"limits": {"memory": "1.5Gi"}}}, 768 << 20),
            ({"resources": {"limits": {"memory": 8_000_000_000}}}, 4_000_000_000),
            ({"maxmemory": "600M"}, 600_000_000),
            ({"maxmemory": "64GB", "resources": {"limits": None}}, 64 << 30),
        ]:
            with self.subTest(values):
                self.assertIn(f'IMQ_MAXMEMORY\n              value: "{size}"', self.helm("template", values))

    def test_ipv6_addresses_have_brackets(self):
        # The test cluster has no IPv6 range for the Service.
        manifest = self.helm("template", {"ipFamily": "IPv6"}, "--show-only=templates/statefulset.yaml")
        env = variables(broker_pod(self.dry_run(manifest)))
        addresses = [env[name] for name in ("FLOTA_LISTEN", "FLOTA_DISCOVER", "FLOTA_ADVERTISE")]
        self.assertEqual(addresses, ["[::]:6379", "[::]:63000", "[$(POD_IP)]"])

    def test_the_role_grants_only_what_the_announcer_uses(self):
        def rules(account, namespace):
            user = f"--as=system:serviceaccount:{self.namespace}:{account}"
            table = self.cluster.kubectl("auth", "can-i", "--list", "--no-headers", user, "--namespace", namespace)
            return {" ".join(line.split()) for line in table.splitlines()}

        own = {f"persistentvolumeclaims [] [data-flota-{number}] [get patch]" for number in range(64)}
        own |= {"statefulsets.apps [] [flota] [get]", "events [] [] [create]"}
        for watch, verbs in [("true", "list watch"), ("false", "list")]:
            with self.subTest(verbs):
                self.kubectl("delete", "secret", "--all")
                self.cluster.install_chart(self.namespace, f"--set=rbac.watch={watch}")
                granted = rules("flota", self.namespace) - rules("default", self.namespace)
                self.assertEqual(granted, own | {f"pods [] [] [{verbs}]"})
                self.assertEqual(rules("flota", "default"), rules("default", "default"))

    def test_the_autoscaler_shrinks_only_if_it_follows_memory_or_on_request(self):
        for values, policy, targets in [
            ({}, "Disabled", []),
            ({"scaleDownWithoutMemory": True}, "Max", []),
            ({"memory": ON}, "Max", [str(256 << 20)]),
        ]:
            scaler = one(self.render({"autoscaling": ON | values}), "HorizontalPodAutoscaler")["spec"]
            self.assertEqual(scaler["behavior"]["scaleDown"]["selectPolicy"], policy)
            self.assertEqual([metric["pods"]["target"]["averageValue"] for metric in scaler["metrics"][1:]], targets)

    def test_the_scale_in_hook_is_rendered_on_request_and_may_reach_the_brokers(self):
        self.assertEqual(every(self.render(), "Job"), [])
        for values in (OPTIONS["policies"] | OPTIONS["pod settings"], {"auth": OFF, "signing": OFF}):
            objects = self.render(values | {"drain": {"checkScaleIn": "always"}})
            hook = one(objects, "Job")["spec"]["template"]["metadata"]["labels"]
            self.assertTrue(allowed(objects, hook, broker_pod(objects)["metadata"]["labels"], "TCP", 6379))
            self.assertFalse(selects(one(objects, "StatefulSet")["spec"]["selector"], hook))

    def test_policies_allow_the_fleet_and_leave_other_traffic_as_chosen(self):
        for values in ({}, {"networkPolicy": {"egress": ON}}):
            objects = self.render(values)
            pods = {
                "broker": broker_pod(objects)["metadata"]["labels"],
                "service": FLEET,
                "isolated": FLEET | {"flota-ingress": "isolated"},
                "open": FLEET | {"flota-ingress": "open"},
                "stranger": {"flota-fleet": "other", "flota-ingress": "isolated"},
            }
            members, others = {"broker", "service", "isolated", "open"}, pods.keys() - {"broker"}
            anyone = others if values else set(pods)
            for target, protocol, port, sources in [
                ("broker", "TCP", 6379, members),
                ("broker", "UDP", 63000, {"broker"}),
                ("isolated", "UDP", 63000, {"broker"}),
                ("isolated", "TCP", 8080, set()),
                ("open", "UDP", 63000, {"broker"}),
                ("open", "TCP", 8080, anyone),
                ("open", "UDP", 62999, anyone),
                ("open", "UDP", 63001, anyone),
                ("service", "UDP", 63000, set(pods)),
                ("service", "TCP", 8080, anyone),
                ("stranger", "TCP", 8080, anyone),
            ]:
                with self.subTest(values=values, target=target, protocol=protocol, port=port):
                    found = {name for name in pods if allowed(objects, pods[name], pods[target], protocol, port)}
                    self.assertEqual(found, sources)

    def test_the_example_service_matches_the_chart(self):
        objects = self.render()
        pod = {"apiVersion": "v1", "kind": "Pod"} | one(self.dry_run(EXAMPLE.read_text()), "Deployment")["spec"][
            "template"
        ]
        pod["metadata"]["name"] = "example"
        self.assert_pod_is_admitted(pod)
        broker = broker_pod(objects)
        self.assertIn(tuple(variables(broker)["FLOTA_SELECTOR"].split("=")), pod["metadata"]["labels"].items())
        self.assertEqual(pod["spec"]["containers"][0]["image"], broker["spec"]["containers"][0]["image"])

    def test_the_workers_of_the_production_guides_match_the_chart(self):
        objects = self.render()
        secrets = {secret["metadata"]["name"] for secret in every(objects, "Secret")}
        selector = tuple(variables(broker_pod(objects))["FLOTA_SELECTOR"].split("="))
        pages = sorted((ROOT / "docs").glob("*-production.md"))
        self.assertIn(ROOT / "docs/python-production.md", pages)
        for page in pages:
            with self.subTest(page.name):
                manifest = "---\n".join(re.findall(r"```yaml\n(.*?)```", page.read_text(), re.DOTALL))
                template = one(self.dry_run(manifest), "Deployment")["spec"]["template"]
                pod = {"apiVersion": "v1", "kind": "Pod"} | template
                pod["metadata"]["name"] = "worker"
                self.assert_pod_is_admitted(pod)
                self.assertIn(selector, pod["metadata"]["labels"].items())
                (volume,) = (it["projected"] for it in pod["spec"]["volumes"] if "projected" in it)
                self.assertLessEqual({source["secret"]["name"] for source in volume["sources"]}, secrets)
                (container,) = pod["spec"]["containers"]
                ports = [port[field] for port in container["ports"] for field in ("name", "containerPort")]
                for probe in ("livenessProbe", "readinessProbe"):
                    self.assertIn(container[probe]["httpGet"]["port"], ports)

    def test_the_sidecar_example_matches_the_chart(self):
        objects = self.render()
        template = one(self.dry_run(SIDECAR.read_text()), "Deployment")["spec"]["template"]
        pod = {"apiVersion": "v1", "kind": "Pod"} | template
        pod["metadata"]["name"] = "example"
        self.assert_pod_is_admitted(pod)
        gateway, consumer = pod["spec"]["initContainers"]
        self.assertEqual({gateway["image"], consumer["image"]}, {broker_pod(objects)["spec"]["containers"][0]["image"]})
        (service,) = (it for it in every(objects, "Service") if it["spec"].get("clusterIP") == "None")
        address = f"{service['metadata']['name']}:{service['spec']['ports'][0]['port']}"
        for sidecar in (gateway, consumer):
            self.assertIn({"name": "FLOTA_BOOTSTRAP", "value": address}, sidecar["env"])

    def test_the_chart_has_the_workspace_version_and_passes_lint(self):
        version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
        self.assertIn(f'\nversion: {version}\nappVersion: "{version}"\n', (CHART / "Chart.yaml").read_text())
        self.cluster.helm("lint", "--strict", CHART)


def variables(pod):
    return {variable["name"]: variable.get("value") for variable in pod["spec"]["containers"][0]["env"]}


def labels_of(pod):
    return pod["metadata"]["labels"]


def selects(selector, labels):
    return selector["matchLabels"].items() <= labels.items()


def allowed(objects, source, target, protocol, port):
    """Evaluates the NetworkPolicies for two pods of one namespace, which are given by their labels."""

    def covers(rule):
        return rule["protocol"] == protocol and rule.get("port", 1) <= port <= rule.get(
            "endPort", rule.get("port", 65535)
        )

    def passes(direction, field, own, peer):
        specs = [policy["spec"] for policy in every(objects, "NetworkPolicy")]
        specs = [spec for spec in specs if direction in spec["policyTypes"] and selects(spec["podSelector"], own)]
        return not specs or any(
            any(map(covers, rule["ports"]))
            and (field not in rule or any(selects(entry["podSelector"], peer) for entry in rule[field]))
            for spec in specs
            for rule in spec[direction.lower()]
        )

    return passes("Egress", "to", source, target) and passes("Ingress", "from", target, source)
