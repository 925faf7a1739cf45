"""A drill on real servers: in each situation, the page, `flota doctor` and the alerts must give the same verdict."""

import json
import re
import signal
import socket
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import support
from support import FLOTA, environment, free_port, json_lines, redis, wait_for
from test_monitoring import FILES, Prometheus, get, text

SAFE = ("--appendonly", "yes", "--maxmemory", "256mb", "--repl-diskless-sync-delay", "0")
HOUR = 3600
# A busy machine can cause these findings in any situation.
NOISE = {"broker_slow", "clock_skew"}
BACKLOG_OLD = {"group_behind", "group_stalled", "retries_failing"}
SITUATIONS = []
_ports = threading.Lock()


def situation(verdict, *codes, fleets=("fixed",)):
    """Adds a row to the table. The function builds the situation, and may name a command in its hints that ends it."""

    def add(build):
        SITUATIONS.extend((f"{build.__name__} ({fleet})", fleet, build, verdict, set(codes)) for fleet in fleets)
        return build

    return add


BOTH, DISCOVERED = ("fixed", "discovered"), ("discovered",)


class Fleet:
    """Two brokers. The operator's tools find them by a list or by discovery."""

    def __init__(self, test, kind, page):
        self.test, self.kind, self.page, self.announcers, self.options = test, kind, page, {}, []
        with _ports:
            self.udp = f"127.255.255.255:{free_port(socket.SOCK_DGRAM)}"
        self.brokers = self.a, self.b = [self.server(), self.server()]
        self.dash, self.is_over = None, False
        if kind == "discovered":
            for broker in self.brokers:
                self.announce(broker)

    def server(self, *args):
        with _ports:
            return self.test.start_redis(*SAFE, *args)

    def announce(self, broker, *args):
        address = text(broker)
        command = ("announce", "--redis", address, "--advertise", address, "--to", self.udp, *args)
        self.announcers[broker] = self.test.start(FLOTA, *command)

    def flags(self, on=None):
        if on is None and self.kind == "discovered":
            return [f"--discover={self.udp}", *self.options]
        return ["--broker", ",".join(map(text, [on] if on else self.brokers)), *self.options]

    def run(self, *args, on=None, lines=0, check=True):
        command, given = [FLOTA, *map(str, args), *self.flags(on)], "".join(f"{n}\n" for n in range(lines))
        result = subprocess.run(command, env=environment(), input=given, capture_output=True, text=True, check=False)
        assert result.returncode == 0 or not check, result.stderr
        return result

    def start(self, *args):
        return self.test.start(FLOTA, *args, *self.flags())

    def repeat(self, *args):
        """Runs a command again and again, with a gap of two seconds."""

        def loop():
            while not self.is_over:
                self.run(*args, check=False)
                time.sleep(2)

        self.run(*args, check=False)
        threading.Thread(target=loop, daemon=True).start()

    def watch(self):
        """Starts the dashboard. Unless a situation calls this, it starts last and has seen no history."""
        self.dash = self.dash or self.start("dash", "--listen", self.page, "--interval", "1s", "--json")
        wait_for(self.dash.stdout, self.dash.stderr)
        wait_for(lambda: self.overview()["brokers"], "the page shows no broker")

    def overview(self):
        try:
            return json.loads(get(f"http://{self.page}/api/overview"))
        except OSError:
            return {"brokers": []}

    def old_messages(self, topic, count, age=HOUR):
        add = "for n = 1, ARGV[2] do redis.call('XADD', KEYS[1], ARGV[1] .. '-' .. n, 'payload', n) end"
        redis(self.a, "EVAL", add, 1, f"stream:topic:{topic}:p:0", int((time.time() - age) * 1000), count)

    def group(self, topic):
        self.run("consume", topic, "--group", "g", "--idle", "1s")

    def signal(self, server, number):
        pid = re.search(r"process_id:(\d+)", redis(server, "INFO", "server"))[1]
        next(it for it in support.Process.started if it.popen.pid == int(pid)).popen.send_signal(number)

    def replica(self, *args):
        replica = self.server("--replicaof", *self.a, *args)
        wait_for(lambda: "state=online" in redis(self.a, "INFO", "replication"), "the replica is not online")
        return replica

    def until_recorded(self, *counts):
        def found():
            return sorted(entry["unprocessed"] for entry in json_lines(self.run("roster", "--json").stdout))

        wait_for(lambda: found() == sorted(counts), lambda: f"the roster has {found()}")


def holds(broker, topic, count):
    return redis(broker, "XPENDING", f"stream:topic:{topic}:p:0", "g")[0] == count


# Broken fleets


@situation("error", "no_consumers", fleets=BOTH)
def a_topic_without_a_group(fleet):
    fleet.old_messages("ordres", 500)


@situation("error", "no_consumers")
def a_group_without_consumers(fleet):
    fleet.group("orders")
    fleet.old_messages("orders", 20)


@situation("warn", "group_stalled")
def a_frozen_worker(fleet):
    fleet.group("orders")
    fleet.old_messages("orders", 500, age=120)
    worker = fleet.start("consume", "orders", "-g", "g", "--concurrency", 1, "--exec", "sleep 20")
    wait_for(lambda: not holds(fleet.a, "orders", 0), "no job has started")
    worker.popen.send_signal(signal.SIGSTOP)


@situation("warn", "group_stalled")
def a_worker_whose_command_is_missing(fleet):
    fleet.old_messages("orders", 40, age=120)
    fleet.start("consume", "orders", "-g", "g", "--exec", "/nonexistent/handler")


@situation("warn", "group_behind")
def too_few_workers(fleet):
    fleet.old_messages("video", 1000)
    fleet.start("consume", "video", "-g", "g", "--handler-timeout", "1h", "--exec", "sleep 600")


@situation("warn", "retries_failing")
def a_handler_that_always_fails(fleet):
    fleet.run("send", "payments", "x")
    fleet.start("consume", "payments", "-g", "g", "--max-deliveries", 1000, "--exec", "exit 1")


@situation("warn", "group_paused")
def a_paused_group(fleet):
    fleet.group("orders")
    fleet.run("groups", "pause", "orders", "g")
    fleet.run("send", "orders", "x")
    return "groups resume"


@situation("warn", "dead_letters")
def a_poison_message(fleet):
    fleet.run("send", "orders", "x")
    fleet.run("consume", "orders", "-g", "g", "--max", 1, "--max-deliveries", 1, "--exec", "exit 1")
    return "dlq replay"


@situation("warn", "no_consumers", fleets=BOTH)
def a_list_queue_without_consumers(fleet):
    fleet.run("push", "mail", lines=200)


@situation("error", "scheduled_overdue")
def overdue_list_messages(fleet):
    fleet.run("push", "reminders", "1", "--delay", "1h", on=fleet.a)
    [message] = redis(fleet.a, "ZRANGE", "imq:reminders:delayed", 0, -1)
    redis(fleet.a, "ZADD", "imq:reminders:delayed", int(time.time() - HOUR) * 1000, message)


@situation("warn", "service_unanswered", fleets=BOTH)
def calls_without_a_server(fleet):
    fleet.repeat("call", "pricing", "hello", "--timeout", "2s")


@situation("error", "writes_refused")
def too_few_replicas_for_writes(fleet):
    fleet.replica()
    fleet.run("send", "orders", "--delay", "1d", lines=2)
    redis(fleet.a, "CONFIG", "SET", "min-replicas-to-write", 2)


@situation("error", "eviction_policy", fleets=BOTH)
def a_replica_that_evicts(fleet):
    fleet.replica("--maxmemory-policy", "allkeys-lru")


@situation("warn", "replica_missing")
def a_dead_replica(fleet):
    fleet.signal(fleet.replica(), signal.SIGKILL)


@situation("warn", "replica_missing")
def a_listed_replica_with_a_wrong_password(fleet):
    fleet.brokers = [*fleet.brokers, fleet.server("--replicaof", *fleet.a, "--masterauth", "wrong")]


@situation("error", "memory_full")
def full_memory(fleet):
    fleet.group("orders")
    redis(fleet.a, "SETRANGE", "filler", 8 << 20, "x")
    redis(fleet.a, "CONFIG", "SET", "maxmemory", "4mb")


@situation("error", "broker_unavailable")
def a_dead_listed_broker(fleet):
    fleet.signal(fleet.a, signal.SIGKILL)


@situation("error", "broker_vanished", fleets=DISCOVERED)
def a_host_that_died_with_messages_in_a_namespace(fleet):
    fleet.options = ["--namespace", "shop"]
    for broker, lines in (fleet.a, 7), (fleet.b, 1):
        fleet.run("send", "orders", "--delay", "1d", on=broker, lines=lines)
    fleet.until_recorded(7, 1)
    fleet.announcers[fleet.a].kill()
    fleet.signal(fleet.a, signal.SIGKILL)
    return "roster remove"


@situation("error", "broker_vanished", fleets=DISCOVERED)
def a_broker_withdrawn_with_messages(fleet):
    fleet.run("send", "orders", "--delay", "1d", on=fleet.a, lines=3)
    fleet.until_recorded(3, 0)
    fleet.watch()
    fleet.announcers[fleet.a].terminate()


# Healthy fleets


@situation("ok", fleets=BOTH)
def an_idle_fleet_with_scheduled_messages(fleet):
    fleet.start("consume", "orders", "-g", "g")
    fleet.run("send", "orders", "--delay", "1d", lines=5)


@situation("ok")
def deploy_gaps_with_an_old_backlog(fleet):
    fleet.old_messages("orders", 20_000)
    fleet.repeat("consume", "orders", "-g", "g", "--max", 200)
    # Only a page that has seen a worker's whole turn can know that the backlog shrinks.
    fleet.watch()
    fleet.run("consume", "orders", "-g", "g", "--max", 200)


@situation("ok")
def deploy_gaps_of_a_list_queue(fleet):
    fleet.run("push", "mail", lines=2000)
    fleet.repeat("pop", "mail", "--max", 1)


@situation("ok", fleets=BOTH)
def a_long_job_that_is_renewed(fleet):
    fleet.old_messages("video", 1)
    fleet.start("consume", "video", "-g", "g", "--handler-timeout", "1h", "--exec", "sleep 600")
    wait_for(
        lambda: redis(fleet.a, "XINFO", "GROUPS", "stream:topic:video:p:0") and holds(fleet.a, "video", 1), "no job"
    )


@situation("ok")
def a_served_service(fleet):
    fleet.start("serve", "upper", "--exec", "cat")
    fleet.repeat("call", "upper", "hello")


@situation("ok", fleets=BOTH)
def a_healthy_replica(fleet):
    replica = fleet.replica()
    fleet.brokers = [*fleet.brokers, replica]
    fleet.announce(replica)


@situation("ok", fleets=BOTH)
def a_clean_drain(fleet):
    fleet.run("send", "orders", "--delay", "1d", lines=20)
    fleet.watch()
    fleet.run("drain", text(fleet.a), "--move")
    for announcer in filter(None, [fleet.announcers.get(fleet.a)]):
        announcer.kill()
    fleet.signal(fleet.a, signal.SIGKILL)


@situation("ok", fleets=DISCOVERED)
def a_drain_on_stop(fleet):
    leaving = fleet.server()
    fleet.announce(leaving, "--drain-on-stop", "60s", f"--discover={fleet.udp}")
    fleet.run("send", "orders", "--delay", "1d", on=leaving, lines=4)
    fleet.until_recorded(0, 0, 4)
    fleet.watch()
    fleet.announcers[leaving].terminate()
    assert fleet.announcers[leaving].wait() == 0, fleet.announcers[leaving].stderr()
    fleet.signal(leaving, signal.SIGKILL)


@situation("ok", fleets=DISCOVERED)
def a_finished_failover(fleet):
    replica = fleet.replica()
    fleet.announce(replica)
    fleet.run("send", "orders", "--delay", "1d", "--replicas", 1, on=fleet.a, lines=6)
    fleet.until_recorded(6, 0)
    redis(fleet.a, "FAILOVER")
    wait_for(lambda: text(replica) in fleet.run("roster").stdout, "the roster lacks the new primary")
    wait_for(lambda: "state=online" in redis(replica, "INFO", "replication"), "the old primary is no replica")


@situation("ok", fleets=DISCOVERED)
def an_old_primary_that_returned_before_its_demotion(fleet):
    replica = fleet.replica()
    fleet.announce(replica)
    fleet.run("send", "orders", "--delay", "1d", "--replicas", 1, on=fleet.a, lines=6)
    fleet.watch()
    # A promoted replica with another replication id is not known as the successor, so both servers are read.
    redis(replica, "REPLICAOF", "NO", "ONE")
    with _ports:
        redis(replica, "REPLICAOF", "127.0.0.1", free_port())
    redis(replica, "REPLICAOF", "NO", "ONE")
    wait_for(lambda: len(fleet.overview()["brokers"]) == 3, "the page lacks the new primary")
    redis(fleet.a, "REPLICAOF", *replica)
    wait_for(lambda: "link_status:up" in redis(fleet.a, "INFO", "replication"), "the old primary is no replica")


def serious(findings):
    return {(it["level"], it["code"]) for it in findings if it["level"] != "info" and it["code"] not in NOISE}


def verdict(levels):
    return next((level for level in ("error", "warn") if level in levels), "ok")


class VerdictTest(support.TestCase):
    def test_the_page_the_doctor_and_the_alerts_agree(self):
        self.assertGreaterEqual(sum(row[3] != "ok" for row in SITUATIONS), 12)
        self.assertGreaterEqual(sum(row[3] == "ok" for row in SITUATIONS), 8)
        pages = [f"127.0.0.1:{free_port()}" for _ in SITUATIONS]
        self.prometheus = Prometheus(self, *pages, rules=[FILES / "alerts.yaml"])
        with ThreadPoolExecutor(5) as pool:
            results = [pool.submit(self.play, page, *row[1:]) for page, row in zip(pages, SITUATIONS, strict=True)]
        for (name, *_), result in zip(SITUATIONS, results, strict=True):
            with self.subTest(name):
                result.result()

    def play(self, page, kind, build, level, codes):
        # Each situation stops its own processes, so that few run at a time.
        owner = support.TestCase()
        owner.setUp()
        fleet = Fleet(owner, kind, page)
        try:
            fix = build(fleet)
            fleet.watch()
            self.expect(fleet, level, codes)
            if fix:
                hints = " ".join(finding["hint"] for finding in self.doctor(fleet))
                [command] = re.findall(f"`flota ({fix} [^`]*)`", hints)
                subprocess.run(f"{FLOTA} {command}", shell=True, env=environment(), check=True, capture_output=True)
                wait_for(lambda: not codes & {it["code"] for it in self.doctor(fleet)}, f"{command} did not help")
                wait_for(lambda: not codes & {it["code"] for it in fleet.overview()["findings"]}, "the page differs")
        finally:
            fleet.is_over = True
            owner.doCleanups()

    def expect(self, fleet, level, codes):
        """A broken fleet must get its verdict in the end. A healthy one must get it every time."""
        wanted, seen, now = {(level, code) for code in codes}, {}, time.time()
        scraped = f'flota_snapshot_timestamp_seconds{{instance="{fleet.page}"}} > {now}'
        wait_for(lambda: self.prometheus.query(scraped), "the page is not scraped")

        def agree():
            view = fleet.overview()
            self.assertEqual(view["verdict"]["level"], verdict({finding["level"] for finding in view["findings"]}))
            alerts = [labels for labels, _ in self.prometheus.query(f'ALERTS{{instance="{fleet.page}"}}')]
            severities = {"critical": "error", "warning": "warn"}
            # One alert covers several codes, and does not tell which.
            named = {"FlotaBacklogOld": next(iter(codes & BACKLOG_OLD), "any")}
            found = [(severities[it["severity"]], named.get(it["alertname"], it.get("code"))) for it in alerts]
            seen["alerts"] = serious({"level": level, "code": code} for level, code in found)
            seen["page"] = serious(view["findings"])
            if level == "ok" or seen["page"] == wanted:
                seen["doctor"] = serious(self.doctor(fleet))
            return list(seen.values()) == [wanted] * 3

        if level == "ok":
            # The first reading cannot show that a backlog is shrinking, and Prometheus evaluates after it has scraped.
            earlier = f'ALERTS{{instance="{fleet.page}", code=~"|duplicate_store|replica_missing"}}'
            wait_for(lambda: not self.prometheus.query(earlier), "an alert from the set-up has not ended")
            for _ in range(3):
                self.assertTrue(agree(), seen)
                time.sleep(1)
        else:
            wait_for(agree, lambda: f"wanted {wanted}, saw {seen}", seconds=120)

    def doctor(self, fleet):
        result = fleet.run("doctor", "--json", check=False)
        findings = json_lines(result.stdout)
        self.assertEqual(result.returncode, int(any(finding["level"] == "error" for finding in findings)), result)
        return findings
