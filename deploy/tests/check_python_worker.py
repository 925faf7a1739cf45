"""The shipped alerts and dashboard, with a real Prometheus and a Python worker of four processes.

It takes three minutes, because it waits out the delay of an alert. FLOTA_PYTHON names an interpreter with the package.
"""

import json
import math
import os
import re
import signal
import subprocess
import unittest

import support
from prometheus import FILES, Prometheus, get
from support import environment, free_port, redis, wait_for

PYTHON = os.environ["FLOTA_PYTHON"]
APP = """
import flota, os, time

fleet = flota.connect()
tasks, prices = fleet.tasks("shop", concurrency=2, claim_after=3, claim_period=1), fleet.service("prices")

@prices.handler
def price(request):
    return 5

@tasks.task
def bill():
    time.sleep(0.02)
    fleet.topic("invoices").send(prices.call("tea"))
    try:
        fleet.topic("broken").send(1)
    except flota.FlotaError:
        pass

@tasks.task(max_deliveries=2, retry={"base": 0.1})
def fail():
    raise KeyError

@tasks.task
def hold():
    if flota.current_job().attempt == 1:
        print("holding in", os.getpid(), flush=True)
        time.sleep(300)

worker = flota.Worker(tasks, price)
"""
# The sections of the files that query services. The others query `flota dash`, or Kubernetes.
ALERTS = (FILES / "alerts.yaml").read_text().partition("name: flota-services")[2]
PANELS = json.loads((FILES / "grafana.json").read_text())["panels"]
QUERIES = [it["expr"] for panel in PANELS for it in panel.get("targets", []) if "$job" not in it["expr"]]


class PythonWorkerTest(support.TestCase):
    def test_the_alerts_and_the_dashboard_work_unchanged(self):
        broker, address = self.start_redis("--appendonly", "yes"), f"127.0.0.1:{free_port()}"
        self.env = {"FLOTA_BROKERS": f"{broker[0]}:{broker[1]}", "PYTHONPATH": self.python_path()}
        (self.folder / "app.py").write_text(APP)
        # The broker refuses each send to this topic.
        for partition in range(64):
            redis(broker, "SET", f"stream:topic:broken:p:{partition}", "not a stream")
        worker = self.start(PYTHON, "-m", "flota", "app:worker", "--processes=4", f"--metrics={address}", env=self.env)
        prometheus = Prometheus(self, address, rules=[FILES / "alerts.yaml"])
        prometheus.expect('flota_client_brokers{state="ready"}', 4)
        prometheus.expect("flota_process_ready", 1)

        self.send(bill=40, fail=1)
        prometheus.expect('flota_task_outcomes_total{task="bill", state="done"}', 40)
        prometheus.expect('flota_task_outcomes_total{task="fail"} > 0', 1, 1)
        self.send(hold=1)
        pid = wait_for(lambda: re.search(r"holding in (\d+)", worker.stdout()), worker.stderr)[1]
        prometheus.expect('flota_messages_consumed_total{topic="shop"}', 40 + 2 + 1)
        prometheus.expect("sum(flota_messages_in_flight)", 1)
        os.kill(int(pid), signal.SIGKILL)
        prometheus.expect('flota_task_outcomes_total{task="hold", state="done"}', 1)
        prometheus.expect("sum(flota_messages_claimed_total) > bool 0", 1)
        prometheus.expect('flota_client_brokers{state="ready"}', 4)

        self.send(bill=40, fail=1)
        for expression, value in {
            'flota_messages_consumed_total{topic="shop"}': 80 + 4 + 2,
            'flota_messages_acknowledged_total{topic="shop"}': 80 + 1,
            'flota_messages_retried_total{topic="shop"}': 2,
            'flota_messages_dead_lettered_total{topic="shop"}': 2,
            'flota_messages_produced_total{topic="invoices"}': 80,
            'flota_messages_send_failed_total{topic="broken"}': 80,
            'flota_handler_duration_seconds_count{topic="shop"}': 80 + 4 + 1,
            'flota_handler_duration_seconds_sum{topic="shop"} >= bool 80 * 0.02': 1,
            'flota_send_duration_seconds_count{topic="invoices"}': 80,
            'flota_call_duration_seconds_count{service="prices"}': 80,
            "sum(flota_messages_in_flight)": 0,
        }.items():
            prometheus.expect(expression, value)
        self.assert_queries_have_results(prometheus)
        subprocess.run(["promtool", "check", "metrics"], input=get(f"http://{address}/metrics"), text=True, check=True)
        prometheus.expect('ALERTS{alertname="FlotaSendsFailing", topic="broken"}', 1)
        prometheus.expect('ALERTS{alertname=~"FlotaClientWithoutBroker|FlotaHandlersFailing"}')

        os.kill(int(re.search(r"process_id:(\d+)", redis(broker, "INFO", "server"))[1]), signal.SIGKILL)
        prometheus.expect('ALERTS{alertname="FlotaClientWithoutBroker", alertstate="firing"}', 1, seconds=240)
        prometheus.expect("flota_process_ready", 0)
        prometheus.expect("flota_process_live", 1)
        for name in set(re.findall(r"^flota_\w+_(?:total|bucket|count|sum)\b", get(f"http://{address}/metrics"), re.M)):
            prometheus.expect(f"sum(resets({name}[1h]))", 0)

    def assert_queries_have_results(self, prometheus):
        for name in set(re.findall(r"\bflota_[a-z_]+", ALERTS + " ".join(QUERIES))):
            self.assertTrue(prometheus.query(name), name)
        self.assertGreaterEqual(len(QUERIES), 11)
        for query in QUERIES:
            query = query.replace("$topic", ".*").replace("$__rate_interval", "5m")
            values = wait_for(
                lambda query=query: [it for _, it in prometheus.query(query) if not math.isnan(it)], query
            )
            self.assertTrue(all(0 <= value < 1000 for value in values), (query, values))

    def send(self, **counts):
        source = "import app\n" + "".join(f"for _ in range({n}): app.{name}.send()\n" for name, n in counts.items())
        subprocess.run([PYTHON, "-c", source], env=environment(**self.env), check=True)

    def python_path(self):
        return os.pathsep.join(filter(None, [str(self.folder), os.environ.get("PYTHONPATH")]))


if __name__ == "__main__":
    unittest.main()
