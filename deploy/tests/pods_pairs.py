"""The start rules of entrypoint/pair.sh, with real Sentinels. These run on loopback, to control the order of starts."""

import re
import shutil
import time
from functools import partial
from pathlib import Path

from brokers import BrokerTestCase, is_running, run
from support import free_port, redis, wait_for

PASSWORD = """p"a's\\s $(id) #wörd"""
FIRST, SECOND = SERVERS = ("127.0.0.11", "127.0.0.12")
SENTINELS = ("127.0.0.21", "127.0.0.22", "127.0.0.23")


class Pairs(BrokerTestCase):
    def setUp(self):
        super().setUp()
        self.port, self.running, self.password, self.count = free_port(), {}, PASSWORD, 0
        # With `everysec`, Redis keeps confirmed writes in memory while the disk is busy, and a kill loses them.
        self.config = self.file("durable.conf", "appendfsync always\n")

    def test_an_empty_or_outdated_server_never_replaces_data(self):
        self.run_hosts(*SENTINELS, *SERVERS)
        self.check(FIRST)

        # The primary returns empty at once.
        self.kill(FIRST, wipe=True)
        self.run_hosts(FIRST)
        self.check(SECOND)

        # The outdated replica returns first, after everything has stopped. One Sentinel has lost its volume.
        self.kill(FIRST)
        self.count = self.redis(SECOND, "INCR", "count")
        self.kill(SECOND, *SENTINELS[1:])
        self.kill(SENTINELS[0], wipe=True)
        self.run_hosts(*SENTINELS, FIRST)
        self.wait_for_refusal(FIRST)
        self.running[FIRST].wait_for_log("may have newer messages")
        self.assertEqual(self.running[FIRST].probe("paired-health").returncode, 1)
        self.run_hosts(SECOND)
        self.check(SECOND)

        # Both restart, and the primary is empty.
        self.kill(FIRST)
        self.kill(SECOND, wipe=True)
        self.run_hosts(*SERVERS)
        self.check(FIRST)

        # The primary restarts while its replica is down.
        self.kill(SECOND, wipe=True)
        self.kill(FIRST)
        self.run_hosts(FIRST)
        self.wait_until_ready(FIRST)
        self.run_hosts(SECOND)
        self.check(FIRST)

    def test_a_pair_without_a_password_starts_from_a_snapshot(self):
        self.password, source = None, self.start_redis()
        self.count = redis(source, "INCRBY", "count", 7)
        redis(source, "SAVE")
        (self.folder / FIRST).mkdir()
        shutil.copy(Path(redis(source, "CONFIG", "GET", "dir")[1], "dump.rdb"), self.folder / FIRST)
        self.run_hosts(*SENTINELS, *SERVERS)
        self.check(FIRST)
        self.assertEqual(self.running[FIRST].stop(), 0)
        self.run_hosts(FIRST)
        self.check(SECOND)

        self.kill(*SENTINELS[1:])
        wait_for(lambda: "NOQUORUM" in self.running[SENTINELS[0]].probe("sentinel-health").stderr, self.logs)

        # Sentinels that start over 40 s after the primary's failure distrust the replica. The log gives the remedy.
        self.kill(SENTINELS[0], SECOND)
        down = re.compile(r"master_link_down_since_seconds:(4[5-9]|[5-9]\d|\d{3})")
        wait_for(lambda: time.sleep(1) or down.search(self.redis(FIRST, "INFO")), self.logs, 180)
        self.run_hosts(*SENTINELS, SECOND)
        self.wait_for_refusal(SECOND)
        self.running[SECOND].wait_for_log(f"promote {FIRST}; if it keeps logging no-good-slave, run REPLICAOF NO ONE")
        self.redis(FIRST, "REPLICAOF", "NO", "ONE")
        self.check(FIRST)

    def test_a_backup_does_not_count_as_a_replica_that_is_down(self):
        self.run_hosts(*SENTINELS, *SERVERS)
        self.check(FIRST)
        cli, env = (shutil.which("redis-cli"), "-h", FIRST, "-p", self.port), {"REDISCLI_AUTH": PASSWORD}
        # The backup lasts until every Sentinel has seen it.
        run(*cli, "--user", "replication-b", "CONFIG", "SET", "repl-diskless-sync-delay", 600, env=env)
        self.start(*cli, "--rdb", self.folder / "backup.rdb", env=env)
        self.wait_for_down_replicas(0)
        self.kill(SECOND)
        self.wait_for_down_replicas(0, self.port)
        self.kill(FIRST)
        self.run_hosts(SECOND)
        self.wait_for_down_replicas(0)

        # The Sentinels reach the second server, but the first server's entrypoint does not.
        wrapper = f'#!/bin/sh\ncase "$*" in *"-h {SECOND} "*) exit 1 ;; esac\nexec {cli[0]} "$@"\n'
        self.file("bin/redis-cli", wrapper).chmod(0o755)
        self.run_hosts(FIRST)
        log = self.running[FIRST].log
        wait_for(lambda: re.search("may have newer messages|starting as the primary", log()), self.logs)
        self.assertEqual(self.redis(FIRST, "ROLE")[0], "slave", log())

        self.kill(SECOND)
        self.wait_until_ready(FIRST)
        self.assertEqual(self.redis(FIRST, "INCR", "count"), self.count + 1)

    def run_hosts(self, *hosts):
        for host in hosts:
            (self.folder / host).mkdir(exist_ok=True)
            args = ("paired" if host in SERVERS else "sentinel", host, ",".join(SENTINELS), f"b={FIRST},{SECOND}")
            env = {"FLOTA_LISTEN": f"{host}:{self.port}", "FLOTA_DATA_DIR": self.folder / host}
            self.running[host] = self.launch(*args, IMQ_REQUIREPASS=self.password, IMQ_REDIS_CONF=self.config, **env)

    def kill(self, *hosts, wipe=False):
        for host in hosts:
            pid = self.redis(host, "INFO", "server").partition("process_id:")[2].split()[0]
            self.running[host].process.kill()
            wait_for(lambda pid=pid: not is_running(pid), "the server still runs")
            if wipe:
                shutil.rmtree(self.folder / host)

    def check(self, primary):
        """Checks that no write is lost, and makes another that reaches both disks."""
        self.wait_until_ready(*SERVERS, *SENTINELS)
        self.assertEqual(self.redis(primary, "ROLE")[0], "master", self.logs())
        self.count += 1
        self.assertEqual(self.redis(primary, "INCR", "count"), self.count, self.logs())

        def is_stored(host):
            info = self.redis(host, "INFO", "persistence")
            is_written = "aof_rewrite_in_progress:0" in info and "aof_rewrite_scheduled:0" in info
            return is_written and self.redis(host, "GET", "count") == str(self.count)

        wait_for(lambda: all(map(is_stored, SERVERS)), self.logs)
        wait_for(
            lambda: all(self.redis(host, "SENTINEL", "MASTER", "b")[3] == primary for host in SENTINELS), self.logs
        )

    def wait_until_ready(self, *hosts):
        for host in hosts:
            probe = "paired-health" if host in SERVERS else "sentinel-health"
            ask = partial(self.running[host].probe, probe)
            wait_for(lambda ask=ask: ask().returncode == 0 or time.sleep(1), self.logs, 180)

    def wait_for_down_replicas(self, *ports):
        """Waits until these are the ports of the replicas that each Sentinel sees as down."""

        def down(host):
            replies = self.redis(host, "SENTINEL", "REPLICAS", "b")
            replicas = (dict(zip(reply[::2], reply[1::2], strict=True)) for reply in replies)
            return {int(replica["port"]) for replica in replicas if "s_down" in replica["flags"]}

        wait_for(lambda: all(down(host) == set(ports) for host in SENTINELS), self.logs, 180)

    def wait_for_refusal(self, host):
        """Waits until Sentinel has declined a failover since the start of that server."""
        self.running[host].wait_for_log("waiting for")
        before = self.logs().count("abort-no-good-slave")
        wait_for(lambda: self.logs().count("abort-no-good-slave") > before, self.logs, 180)

    def redis(self, host, *words):
        return redis((host, self.port), *words, password=self.password)

    def logs(self):
        return "\n".join(f"--- {host}\n{broker.log()}" for host, broker in self.running.items())
