"""The entrypoint's backup and restore, with brokers on loopback."""

import shutil
from pathlib import Path

from brokers import ENTRYPOINT, BrokerTestCase, run
from support import FLOTA, free_port, redis, wait_for

NAMESPACE = """s"h'o$(p)"""
MARK = f"{NAMESPACE}:streaming:mq:draining"
ROSTER = "streaming:mq:roster"


class Backup(BrokerTestCase):
    def setUp(self):
        super().setUp()
        addresses = [f"127.0.0.1:{free_port()}" for _ in range(2)]
        fleet = {"FLOTA_BOOTSTRAP": ",".join(addresses), "FLOTA_DISCOVER": None, "FLOTA_ANNOUNCE_TO": None}
        flags = ("--repl-diskless-sync-delay", "0")
        self.brokers = [self.broker(*flags, FLOTA_LISTEN=address, IMQ_ACL="off", **fleet) for address in addresses]
        self.env, self.backups = self.variables(**fleet), self.folder / "back ups"
        self.backups.mkdir()
        self.address = self.brokers[1].address
        run(FLOTA, "send", "orders", "kept", "--namespace", NAMESPACE, "--broker", addresses[1], env={})
        listings = [f"@{address} imq-broker" for address in addresses]
        wait_for(lambda: all(all(redis(it.address, "HMGET", ROSTER, *listings)) for it in self.brokers), "no roster")

    def backup(self, keep=2):
        return run(ENTRYPOINT, "backup", self.backups, keep, env=self.env)

    def assert_fails(self, problem):
        before = set(self.backups.glob("*/*"))
        result = self.backup(keep=1)
        self.assertEqual((result.returncode, set(self.backups.glob("*/*"))), (1, before), result.stderr)
        self.assertIn(problem, result.stderr)

    def before_each_snapshot(self, commands):
        cli, script = shutil.which("redis-cli"), self.file("commands", commands)
        wrapper = f'#!/bin/sh\ncase "$*" in *--rdb*) {cli} -p {self.address[1]} <{script} ;; esac\nexec {cli} "$@"\n'
        self.file("bin/redis-cli", wrapper).chmod(0o755)

    def test_a_full_broker_is_saved_and_restored_and_old_backups_are_deleted(self):
        for name in ("20200101T000000.000Z", "20200102T000000.000Z", "other"):
            (self.backups / name).mkdir()
        redis(self.address, "CONFIG", "SET", "maxmemory", "1")
        result = self.backup()
        self.assertEqual(result.returncode, 0, result.stderr)
        latest = (self.backups / "latest").resolve()
        names = {path.name for path in self.backups.iterdir()}
        self.assertEqual(names, {".lock", "20200102T000000.000Z", latest.name, "latest", "other"})
        self.assertEqual(len(list(latest.iterdir())), 2)

        snapshot, env = latest / f"{redis(self.address, 'GET', 'streaming:mq:store')}.rdb", self.variables()
        self.assertIn(str(snapshot), self.assert_refused("not a snapshot", "listed", "restore", latest / "x.rdb"))
        self.assertEqual(run(ENTRYPOINT, "restore", snapshot, env=env).returncode, 0)
        restored = self.broker(**env)
        flags = ("--group=g", "--max=1", "--namespace", NAMESPACE, "--broker", env["FLOTA_LISTEN"])
        consumed = run(FLOTA, "consume", "orders", *flags, env={})
        self.assertEqual(consumed.stdout, "kept\n", consumed.stderr)
        restored.stop()
        self.assert_refused("belongs to a broker", "new volume", "restore", snapshot, **env)
        self.assertFalse(Path(env["FLOTA_DATA_DIR"], "dump.rdb").exists())
        self.assert_refused("number of backups", "24", "backup", self.backups, "0")

    def test_another_fleet_cannot_write_to_the_directory(self):
        self.env["FLOTA_BACKUP_OWNER"] = "shop/flota"
        self.assertEqual([self.backup().returncode for _ in range(2)], [0, 0])
        for owner in ("shop/staging-flota", ""):
            self.env["FLOTA_BACKUP_OWNER"] = owner
            self.assert_fails("holds the backups of 'shop/flota'")

    def test_a_backup_that_could_miss_messages_fails_and_keeps_the_last_one(self):
        self.assertEqual(self.backup().returncode, 0)
        with self.subTest("a drain in one namespace"):
            flags = ("--namespace", NAMESPACE, self.brokers[1].env["FLOTA_LISTEN"])
            drain = self.start(FLOTA, "drain", *flags, env=self.env)
            wait_for(lambda: redis(self.address, "EXISTS", MARK), drain.stderr)
            self.assert_fails("a drain of")
            drain.kill()
            redis(self.address, "DEL", MARK)
        with self.subTest("a drain that starts and is cancelled meanwhile"):
            mark = MARK.replace('"', '\\"')
            self.before_each_snapshot(f'SET "{mark}" 1\nDEL "{mark}"\n')
            self.assert_fails("a drain of")
        with self.subTest("a lost connection"):
            self.before_each_snapshot("CLIENT KILL TYPE normal\n")
            self.assert_fails("lost the connection")
        with self.subTest("a member that a stale copy of the roster lacked"):
            self.before_each_snapshot("")
            saved, omit = f"ls '{self.backups}'/.partial/*/*.rdb >&2", f"""grep -v ':{self.address[1]}"'"""
            wrapper = f'#!/bin/sh\nif {saved}; then exec {FLOTA} "$@"; fi\n{FLOTA} "$@" | {omit}\n'
            (self.programs / "flota").unlink()
            self.file("bin/flota", wrapper).chmod(0o755)
            self.assert_fails("has just joined")
            self.file("bin/flota", f'#!/bin/sh\nexec {FLOTA} "$@"\n')
        with self.subTest("a stopped broker with messages in one namespace"):
            self.brokers[1].stop()
            self.assert_fails(f"the broker {self.brokers[1].env['FLOTA_LISTEN']} is ")
