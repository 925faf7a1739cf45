"""Runs the chart's pods as local processes, so that the chart, the entrypoint and the command cannot drift apart."""

import base64
import http.client
import itertools
import os
import signal
import socket
import subprocess
import sys
import textwrap
from pathlib import Path

from charts import EXAMPLE, SIDECAR, ChartTestCase, broker_pod, dashboard_pod, one
from prometheus import SCALING_QUERY, Prometheus
from support import FLOTA, ROOT, environment, free_port, json_lines, redis, wait_for

ENTRYPOINT = ROOT / "deploy/entrypoint.sh"
PROGRAMS = {"/usr/local/bin/entrypoint.sh": ENTRYPOINT, "flota": FLOTA}
_addresses = (f"127.77.0.{number}" for number in itertools.count(2))


class LocalPod:
    """Does a kubelet's work for a pod's first container: its mounts become folders, and its address is on loopback."""

    def __init__(self, test, pod, ip=None):
        self.ip = ip or next(_addresses)
        self._test, self._spec = test, pod["spec"]
        self.container = self._spec["containers"][0]
        root = test.folder / self.ip
        self._mounts = {mount["mountPath"]: root / mount["name"] for mount in self.container["volumeMounts"]}
        for mount in self.container["volumeMounts"]:
            (volume,) = (volume for volume in self._spec["volumes"] if volume["name"] == mount["name"])
            self._fill(self._mounts[mount["mountPath"]], volume)
        self.env = self._environment()
        test.cluster.create_pod(test.namespace, self.env["HOSTNAME"], self.ip, pod["metadata"]["labels"])

    def start(self, *command):
        program, *args = command or self.container.get("command", [ENTRYPOINT])
        args = [arg.replace("0.0.0.0", self.ip).replace(":9464", f":{self._test.metrics_port}") for arg in args]
        return self._test.start(PROGRAMS.get(program, program), *args, env=self.env)

    def run(self, program, *args, stdin=""):
        command = [PROGRAMS[program], *args]
        return subprocess.run(command, input=stdin, env=environment(**self.env), capture_output=True, text=True)

    def probes(self):
        """Returns the names of the probes that pass."""
        names = ("startupProbe", "readinessProbe", "livenessProbe")
        return [name for name in names if name in self.container and self._passes(self.container[name])]

    def get(self, path, **headers):
        """Returns the status and body from the port `metrics`, or (None, "") if it does not answer."""
        connection = http.client.HTTPConnection(self.ip, self._test.metrics_port, timeout=5)
        try:
            connection.request("GET", path, headers=headers)
            response = connection.getresponse()
            return response.status, response.read().decode()
        except OSError:
            return None, ""
        finally:
            connection.close()

    def _passes(self, probe):
        if "exec" in probe:
            return self.run(*probe["exec"]["command"]).returncode == 0
        self._test.assertIn(probe["httpGet"]["port"], [port["name"] for port in self.container["ports"]])
        return self.get(probe["httpGet"]["path"])[0] == 200

    def _fill(self, folder, volume):
        folder.mkdir(parents=True)
        for source in volume["projected"]["sources"] if "projected" in volume else [volume]:
            for kind in source.keys() & {"secret", "configMap"}:
                reference = source[kind]
                data = self._test.get(kind.lower(), reference.get("secretName") or reference["name"])["data"]
                for item in reference.get("items") or [{"key": key, "path": key} for key in data]:
                    text = data[item["key"]]
                    (folder / item["path"]).write_bytes(base64.b64decode(text) if kind == "secret" else text.encode())

    def _environment(self):
        fields = {"status.podIP": self.ip, "metadata.namespace": self._test.namespace}
        env = {"HOSTNAME": "pod-" + self.ip.replace(".", "-")}
        for variable in self.container["env"]:
            value = variable.get("value") or fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
            for name, earlier in env.items():
                value = value.replace(f"$({name})", earlier)
            env[variable["name"]] = self.local_path(value) if value[0] == "/" else value.replace("0.0.0.0", self.ip)
        if "FLOTA_BOOTSTRAP" in env:
            service = f"flota.{self._test.namespace}.svc"
            env["FLOTA_BOOTSTRAP"] = env["FLOTA_BOOTSTRAP"].replace(service, self._test.first_broker_ip)
        else:
            env.setdefault("FLOTA_DISCOVER", f"{self.ip}:{self._test.udp_port}")
        if self._spec.get("automountServiceAccountToken"):
            env["KUBECONFIG"] = self._test.cluster.kubeconfig(self._test.namespace, self._spec["serviceAccountName"])
        if "/tmp" in self._mounts:
            env["TMPDIR"] = self._mounts["/tmp"]
        return env | {"PATH": f"{self._test.folder / 'bin'}:{environment()['PATH']}"}

    def local_path(self, path):
        (mount,) = (mount for mount in self._mounts if f"{path}/".startswith(f"{mount}/"))
        return f"{self._mounts[mount]}{path.removeprefix(mount)}"


class PodTest(ChartTestCase):
    # Service pods are only labels and an address here. test_chart.py checks the security level.
    namespace_labels = None

    def install(self, values, **dashboard):
        """Installs the chart on free ports, and returns its notes."""
        self.port, self.metrics_port, self.udp_port = free_port(), free_port(), free_port(socket.SOCK_DGRAM)
        # There is no DNS here, so this address stands for the headless Service.
        self.first_broker_ip = next(_addresses)
        self._broker_ips = itertools.chain([self.first_broker_ip], _addresses)
        (self.folder / "bin").mkdir()
        (self.folder / "bin/flota").symlink_to(FLOTA)
        web, discovery = {"port": self.metrics_port}, values.get("discovery", {}) | {"port": self.udp_port}
        ports = {"port": self.port, "discovery": discovery, "metrics": web, "dashboard": dashboard | web}
        return self.helm("install", values | ports)

    def start_broker(self):
        pod = LocalPod(self, broker_pod([self.get("statefulset/flota")]), next(self._broker_ips))
        process = pod.start()
        wait_for(lambda: len(pod.probes()) == 3, lambda: process.stderr() + process.stdout())
        return pod, process

    def service_from(self, notes):
        """Returns the pod that a user gets by pasting the template from the chart's notes."""
        snippet = textwrap.dedent(notes.split("pod template:\n\n")[1].split("\n\n")[0])
        snippet = snippet.replace("metadata:\n", "metadata:\n  name: service\n", 1)
        snippet = snippet.replace("spec:\n", "spec:\n  automountServiceAccountToken: false\n", 1)
        snippet = snippet.replace("- name: service\n", "- name: service\n      image: unused\n", 1)
        return LocalPod(self, one(self.dry_run(f"apiVersion: v1\nkind: Pod\n{snippet}"), "Pod"))

    def assert_runs(self, pod, *command, stdin=""):
        done = pod.run(*command, stdin=stdin)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def test_prometheus_scrapes_the_dashboard_and_answers_the_scaling_query(self):
        values = {"tls": {"enabled": True}, "discovery": {"name": "shop"}}
        service = self.service_from(self.install(values, keyNamespace="eu"))
        pod = LocalPod(self, dashboard_pod([self.get("deployment/flota-dashboard")]))
        dash = pod.start(*(pod.local_path(word) if word[0] == "/" else word for word in pod.container["command"]))
        wait_for(lambda: pod.probes() == ["readinessProbe", "livenessProbe"], dash.stderr)

        _, monitor = self.pod_monitors(values | {"metrics": {"podMonitor": {"enabled": True}}})
        (endpoint,) = monitor["spec"]["podMetricsEndpoints"]
        secret = endpoint["authorization"]["credentials"]
        token = base64.b64decode(self.get("secret", secret["name"])["data"][secret["key"]]).decode()
        (port,) = (port["containerPort"] for port in pod.container["ports"] if port["name"] == endpoint["port"])
        prometheus = Prometheus(self, f"{pod.ip}:{port}", token=token)
        for _ in range(2):
            self.start_broker()
        prometheus.expect('flota_fleet_brokers{state="ready"}', 2)
        prometheus.expect(SCALING_QUERY, 0)
        self.assert_runs(service, "flota", "send", "orders", "--namespace=eu", stdin="1\n2\n3\n")
        prometheus.expect(SCALING_QUERY, 3)
        self.assert_runs(service, "flota", "consume", "orders", "--namespace=eu", "--group=billing", "--max=3")
        prometheus.expect(SCALING_QUERY, 0)

        by_name = {"Host": f"flota-dashboard.{self.namespace}.svc:{port}"}
        self.assertEqual(pod.get(endpoint["path"], **by_name, Authorization=f"Bearer {token}")[0], 200)
        self.assertEqual(pod.get(endpoint["path"], **by_name)[0], 401)

    def test_the_sidecars_connect_an_application_to_the_fleet(self):
        service = self.service_from(self.install({}))
        broker, _ = self.start_broker()
        port, gateway_port, text = free_port(), free_port(), SIDECAR.read_text()
        addresses = {":3000": f":{port}", ":8640": f":{gateway_port}", "flota:6379": f"{broker.ip}:{self.port}"}
        for written, local in (addresses | {":9465": ":9464"}).items():
            text = text.replace(written, local)
        pod = one(self.dry_run(text), "Deployment")["spec"]["template"]
        specs = (pod["spec"] | {"containers": [sidecar]} for sidecar in pod["spec"]["initContainers"])
        gateway, consumer = (LocalPod(self, pod | {"spec": spec}) for spec in specs)
        logs = gateway.start().stderr, consumer.start().stderr
        self.assert_runs(service, "flota", "send", "orders", '{"order": 7}')
        wait_for(lambda: "application_down" in consumer.get("/readyz")[1], logs[1])
        self.assertEqual(consumer.probes(), ["livenessProbe"])

        settings = {"PORT": port, "GATEWAY_URL": f"http://127.0.0.1:{gateway_port}"}
        self.start(sys.executable, ROOT / "examples/http/worker.py", env=settings)
        invoice = self.assert_runs(service, "flota", "consume", "invoices", "-g", "test", "--max", "1", "--idle", "1m")
        self.assertEqual(invoice, '{"order": 7}\n', [log() for log in logs])
        self.assertEqual(consumer.probes(), ["readinessProbe", "livenessProbe"])
        self.assertEqual(gateway.get("/healthz")[0], 200)

    def test_the_example_consumes_from_a_broker_with_the_list_only_role(self):
        notes = self.install({"rbac": {"watch": False}, "serverConfig": "appendfsync always"})
        example = LocalPod(self, one(self.dry_run(EXAMPLE.read_text()), "Deployment")["spec"]["template"])
        producer = self.service_from(notes)
        broker, process = self.start_broker()
        consumer = example.start()
        self.assert_runs(producer, "flota", "send", "orders", "4 apples")
        wait_for(lambda: "4 apples" in consumer.stdout(), consumer.stderr)
        self.assertEqual(example.probes(), ["readinessProbe", "livenessProbe"])
        self.assertIn("\nflota_process_ready 1\n", broker.get("/metrics")[1])

        address = (broker.ip, self.port)
        password = base64.b64decode(self.get("secret/flota-auth")["data"]["password"]).decode()
        expected = {"maxmemory": str(512 << 20), "appendonly": "yes", "appendfsync": "always"}
        self.assertEqual(
            {name: redis(address, "CONFIG", "GET", name, password=password)[1] for name in expected}, expected
        )

        process.terminate()
        process.wait()
        self.assertEqual(broker.probes(), [])
        wait_for(lambda: example.probes() == ["livenessProbe"], consumer.stderr)

    def test_a_frozen_announcer_fails_the_liveness_probe(self):
        self.install({"drain": {"enabled": False}})
        broker, process = self.start_broker()
        children = Path(f"/proc/{process.popen.pid}/task/{process.popen.pid}/children").read_text().split()
        (announcer,) = (int(pid) for pid in children if Path(f"/proc/{pid}/comm").read_text() == "flota\n")
        os.kill(announcer, signal.SIGSTOP)
        probe = broker.run(*broker.container["livenessProbe"]["exec"]["command"])
        self.assertEqual((probe.returncode, probe.stderr), (1, "entrypoint: the announcer fails /healthz: no reply\n"))

    def test_a_broker_that_loads_its_data_is_alive_but_not_ready(self):
        slow_load = "key-load-delay 100000\nloading-process-events-interval-bytes 1024\nrdbcompression no"
        self.install({"auth": {"enabled": False}, "drain": {"enabled": False}, "serverConfig": slow_load})
        broker, process = self.start_broker()
        address = (broker.ip, self.port)
        # A rewrite stores the keys as a snapshot, which the delay applies to. Loading them takes 1,000 s.
        redis(address, "EVAL", "for i = 1, 10000 do redis.call('SET', i, string.rep('x', 1024)) end", 0)
        redis(address, "BGREWRITEAOF")
        wait_for(lambda: "aof_rewrite_in_progress:0" in redis(address, "INFO", "persistence"), "no rewrite")
        process.terminate()
        self.assertEqual(process.wait(), 0, process.stderr())

        process = broker.start()
        wait_for(lambda: broker.probes() == ["startupProbe", "livenessProbe"], process.stderr)

    def test_a_broker_with_tls_drains_to_another_within_the_grace_period(self):
        service = self.service_from(self.install({"tls": {"enabled": True}}))
        leaving, process = self.start_broker()
        bodies = [f"order {number}" for number in range(50)]
        self.assert_runs(service, "flota", "send", "orders", stdin="\n".join(bodies))
        staying, _ = self.start_broker()
        watch = service.start("flota", "watch")
        wait_for(lambda: f"{staying.ip}:{self.port} ready" in watch.stdout(), watch.stderr)
        watch.kill()

        process.terminate()
        wait_for(lambda: "\nflota_announcer_draining 1\n" in leaving.get("/metrics")[1], process.stderr)
        self.assertEqual(leaving.probes(), ["startupProbe", "livenessProbe"])
        grace = self.get("statefulset/flota")["spec"]["template"]["spec"]["terminationGracePeriodSeconds"]
        self.assertEqual(process.wait(grace), 0, process.stderr())
        flags = ("--group=billing", "--max=50", "--idle=30s", "--json", f"--bootstrap={staying.ip}:{self.port}")
        received = json_lines(self.assert_runs(service, "flota", "consume", "orders", *flags))
        self.assertCountEqual([message["body"] for message in received], bodies)
        self.assertEqual({message["broker"] for message in received}, {f"{staying.ip}:{self.port}"})
