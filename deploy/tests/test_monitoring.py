"""The fleet's metrics, alert rules, Grafana queries and scaling query, with real brokers and a real Prometheus."""

import json
import os
import re
import signal
import subprocess

import support
from prometheus import FILES, SCALING_QUERY, Prometheus, get
from support import FLOTA, ROOT, environment, free_port, json_lines, redis, wait_for

SERIES = re.compile(r"\bflota_[a-z_]+")


def text(address):
    return f"{address[0]}:{address[1]}"


class MonitoringTest(support.TestCase):
    def flota(self, brokers, *args, lines=0, status=0):
        env = environment(FLOTA_BROKERS=",".join(map(text, brokers)))
        given = "".join(f"{number}\n" for number in range(lines))
        command = [FLOTA, *map(str, args)]
        result = subprocess.run(command, env=env, input=given, capture_output=True, text=True, timeout=120, check=False)
        self.assertEqual(result.returncode, status, result.stdout + result.stderr)
        return result.stdout

    def start_flota(self, brokers, *args):
        return self.start(FLOTA, *args, env={"FLOTA_BROKERS": ",".join(map(text, brokers))})

    def start_dash(self, brokers):
        dash = self.start_flota(brokers, "dash", "--listen", "127.0.0.1:0", "--interval", "200ms", "--json")
        return wait_for(lambda: json_lines(dash.stdout()), dash.stderr)[0]["address"]

    def start_broker(self):
        return self.start_redis("--appendonly", "yes", "--maxmemory", "256mb")

    def test_every_alert_fires_in_the_rule_tests(self):
        subprocess.run(["promtool", "test", "rules", FILES / "alerts.test.yaml"], check=True)
        alerts = set(re.findall(r"- alert: (\w+)", (FILES / "alerts.yaml").read_text()))
        fired = set(re.findall(r"alertname: (\w+)\n +exp_alerts:\n", (FILES / "alerts.test.yaml").read_text()))
        self.assertEqual(alerts, fired)

    def test_drill_with_a_frozen_broker_full_memory_a_poison_message_and_an_abandoned_group(self):
        brokers = healthy, full, frozen = [self.start_broker() for _ in range(3)]
        self.flota([healthy], "consume", "orders", "--group", "old-audit", "--idle", "0.2")
        self.flota([healthy], "send", "orders", lines=20)
        self.flota([frozen], "send", "mail", lines=7)
        handler = '[ "$(cat)" != 13 ] || { echo "cannot parse order" >&2; exit 1; }'
        self.start_flota([healthy], "consume", "orders", "--group", "billing", "--max-deliveries", 1, "--exec", handler)
        dash = self.start_dash(brokers)
        prometheus = Prometheus(self, dash, rules=[FILES / "alerts.yaml"])
        prometheus.expect('flota_fleet_brokers{state="ready"}', 3)
        prometheus.expect('flota_group_backlog{group="billing"}', 0)

        redis(full, "SETRANGE", "filler", 8 << 20, "x")
        redis(full, "CONFIG", "SET", "maxmemory", "4mb")
        pid = int(re.search(r"process_id:(\d+)", redis(frozen, "INFO", "server"))[1])
        os.kill(pid, signal.SIGSTOP)

        prometheus.expect(f'flota_broker_state{{broker="{text(frozen)}", state="unavailable"}}', 1)
        prometheus.expect(f'flota_broker_stranded{{broker="{text(frozen)}"}}', 7)
        prometheus.expect(f'flota_broker_state{{broker="{text(full)}", state="full"}}', 1)
        prometheus.expect('flota_topic_dead_letters{topic="orders"}', redis(healthy, "XLEN", "stream:topic:orders:dlq"))
        prometheus.expect('flota_topic_dead_letters{topic="orders"}', 1)
        prometheus.expect('flota_group_lag{topic="orders", group="old-audit"}', 20)
        prometheus.expect('flota_group_consumers{topic="orders", group="old-audit"}', 0)
        alerts = "BrokerUnavailable|BrokerFull|DeadLetters|BacklogWithoutConsumers"
        prometheus.expect(f'ALERTS{{alertname=~"Flota({alerts})"}}', 1, 1, 1, 1)

        causes = {
            "broker_unavailable": {"broker": text(frozen)},
            "memory_full": {"broker": text(full)},
            "dead_letters": {"topic": "orders"},
            "abandoned_group": {"topic": "orders", "group": "old-audit"},
        }
        for code, labels in causes.items():
            selector = "".join(f', {name}="{value}"' for name, value in labels.items())
            prometheus.expect(f'flota_doctor_findings{{code="{code}"{selector}}}', 1)
        findings = json_lines(self.flota(brokers, "doctor", "--json", status=1))
        for code, labels in causes.items():
            self.assertTrue(any((labels | {"code": code}).items() <= found.items() for found in findings), findings)
        self.assertIn("cannot parse order", next(it["message"] for it in findings if it["code"] == "dead_letters"))

    def test_the_scaling_query_starts_and_stops_workers(self):
        query = SCALING_QUERY
        brokers = [self.start_broker()]
        prometheus = Prometheus(self, self.start_dash(brokers))
        prometheus.expect(query, 0)

        self.flota(brokers, "send", "orders", lines=2)
        prometheus.expect(query, 2)
        self.flota(brokers, "consume", "orders", "--group", "billing", "--max", 2)
        prometheus.expect(query, 0)

        self.flota(brokers, "send", "orders", "--delay", "1d", lines=3)
        self.flota(brokers, "send", "orders", "--delay", "100ms", lines=5)
        prometheus.expect(query, 5)
        prometheus.expect('flota_group_lag{topic="orders"}', 0)
        for command in ("topics", "groups"):
            self.assertEqual(json.loads(self.flota(brokers, command, "orders", "--json"))["overdue"], 5)
        self.flota(brokers, "groups", "pause", "orders", "billing")
        prometheus.expect(query, 0)
        self.flota(brokers, "groups", "resume", "orders", "billing")
        prometheus.expect(query, 5)
        self.flota(brokers, "consume", "orders", "--group", "billing", "--max", 5)
        prometheus.expect(query, 0)

    def test_the_scaling_query_adds_no_workers_for_a_throttled_group(self):
        self.assert_one_worker_under_a_limit()

    def test_the_scaling_query_adds_no_workers_for_a_throttled_tenant(self):
        self.assert_one_worker_under_a_limit("--limit-per", "key")

    def assert_one_worker_under_a_limit(self, *per):
        brokers = [self.start_broker()]
        prometheus = Prometheus(self, self.start_dash(brokers))
        self.flota(brokers, "send", "orders", "--key", "acme", lines=1000)
        prometheus.expect(SCALING_QUERY, 1000)
        limit = ["--limit", "api", "--limit-rate", "0.001", *per]
        self.start_flota(brokers, "consume", "orders", "--group", "billing", *limit)
        prometheus.expect('flota_doctor_findings{code="group_throttled"}', 1)
        prometheus.expect("flota_group_backlog", 999)
        prometheus.expect(f"ceil(({SCALING_QUERY}) / 100)", 1)

    def test_the_grafana_queries_and_the_rules_use_exported_series(self):
        brokers = [self.start_redis("--maxmemory", "256mb", "--maxmemory-policy", "allkeys-lru")]
        self.flota(brokers, "send", "orders", lines=3)
        worker, dash = f"127.0.0.1:{free_port()}", self.start_dash(brokers)
        self.start_flota(brokers, "consume", "orders", "--group", "billing", "--metrics", worker)
        prometheus = Prometheus(self, dash, worker)
        prometheus.expect("flota_messages_acknowledged_total", 3)

        panels = json.loads((FILES / "grafana.json").read_text())["panels"]
        queries = [target["expr"] for panel in panels for target in panel.get("targets", [])]
        # A consumer neither sends nor calls, so only the library's source shows these names.
        declared = (ROOT / "core/src/driver/telemetry/metrics/series.rs").read_text()
        sending = re.compile(r"flota_(?:messages_produced|messages_send|send|call)_")
        for query in queries:
            query = query.replace("$job", "flota").replace("$topic", ".*").replace("$__rate_interval", "1m")
            if sending.search(query):
                prometheus.query(query)
            else:
                wait_for(lambda query=query: prometheus.query(query), f"no result for {query}")
        for name in set(SERIES.findall(" ".join(queries) + (FILES / "alerts.yaml").read_text())):
            if sending.match(name):
                self.assertIn(f'"{name.removesuffix("_bucket")}"', declared)
            else:
                self.assertTrue(prometheus.query(name), name)

        exported = get(f"http://{dash}/metrics")
        subprocess.run(["promtool", "check", "metrics"], input=exported, text=True, check=True)
        documented = set(SERIES.findall((ROOT / "docs/metrics.md").read_text()))
        self.assertEqual(set(re.findall(r"# TYPE (\w+)", exported)) - documented, set())

    def test_grafana_shows_the_called_service_also_under_a_service_monitor(self):
        panels = json.loads((FILES / "grafana.json").read_text())["panels"]
        (query,) = (it["expr"] for panel in panels for it in panel.get("targets", []) if "flota_call_" in it["expr"])
        # A ServiceMonitor sets `service` to the Kubernetes Service, and Prometheus renames the scraped label.
        series = [
            {"series": f'flota_call_duration_seconds_bucket{{le="{bound}", {labels}}}', "values": "0+1x5"}
            for labels in ('service="prices"', 'service="billing", exported_service="taxes"')
            for bound in ("1", "+Inf")
        ]
        samples = [{"labels": f'{{service="{name}"}}', "value": 1} for name in ("prices", "taxes")]
        expression = f"ceil({query.replace('$__rate_interval', '5m')})"
        check = {"expr": expression, "eval_time": "5m", "exp_samples": samples}
        test = {"tests": [{"interval": "1m", "input_series": series, "promql_expr_test": [check]}]}
        (self.folder / "test.json").write_text(json.dumps(test))
        subprocess.run(["promtool", "test", "rules", self.folder / "test.json"], check=True)

    def test_labels_are_escaped_and_bounded(self):
        broker = self.start_broker()
        fill = "for n = 1, 2010 do redis.call('XADD', 'stream:topic:t' .. n .. ':p:0', '*', 'payload', n) end"
        redis(broker, "EVAL", fill, 0)
        redis(broker, "XADD", "stream:topic:t999:p:0", "*", "payload", "the largest topic")
        odd = 'a"b\\c\nflota_forged 1'
        for group in (odd, "x" * 300):
            redis(broker, "XGROUP", "CREATE", "stream:topic:t999:p:0", group, 0)
        prometheus = Prometheus(self, self.start_dash([broker]))
        prometheus.expect("count(flota_topic_length)", 2000)
        prometheus.expect("flota_snapshot_omitted", 1, 10)
        lags = [(labels["group"], lag) for labels, lag in prometheus.query("flota_group_lag")]
        self.assertEqual(lags, [(odd.replace("\n", "\\u{a}"), 2)])
