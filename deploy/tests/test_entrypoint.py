"""The entrypoint with real servers: its defaults, passwords, probes, data directory and supervision."""

import os
import shutil
import signal
import socket
import unittest
from pathlib import Path

from brokers import ENTRYPOINT, Broker, BrokerTestCase, children, is_running, run
from support import FLOTA, ROOT, RedisError, answers, redis, wait_for

AWKWARD_PASSWORD = """ p"a's\\s $(id) #wörd\\x41 """
REDIS_6 = Path(os.environ.get("FLOTA_SERVERS", ROOT / "target/servers")) / "redis-6.2/bin/redis-server"

# A library to preload. After `flota` has installed its SIGTERM handler, it stalls until a signal arrives.
STALL_IN_SIGACTION = """
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <signal.h>
#include <string.h>
#include <unistd.h>

int sigaction(int number, const struct sigaction *action, struct sigaction *old) {
    typeof(&sigaction) real = dlsym(RTLD_NEXT, "sigaction");
    int result = real(number, action, old);
    if (number == SIGTERM && action && strcmp(program_invocation_short_name, "flota") == 0) {
        write(STDERR_FILENO, "stalled in sigaction\\n", 21);
        pause();
    }
    return result;
}
"""


class Defaults(BrokerTestCase):
    def test_a_broker_is_durable_announced_and_withdrawn(self):
        wait_for_event = self.watch()
        broker = self.broker()
        wait_for_event("ready", broker.address)
        expected = {"appendonly": "yes", "appendfsync": "everysec", "maxmemory-policy": "noeviction", "save": ""}
        self.assertEqual({name: broker.config(name) for name in expected}, expected)
        self.assertEqual(sorted(broker.config("notify-keyspace-events")), ["E", "x"])
        self.assertIn("warning: the server has no password", broker.log())
        redis(broker.address, "SET", "kept", "1")

        self.assertEqual(broker.stop(), 0, broker.log())
        wait_for_event("withdrawn", broker.address)
        self.assertEqual(redis(self.broker(**broker.env).address, "GET", "kept"), "1")

    def test_mode_none_runs_only_the_server(self):
        broker = self.broker(IMQ_BROKER_MODE="none", FLOTA_DRAIN_ON_STOP=None)
        self.assertNotIn("flota", children(broker.process.popen.pid))
        wait_for(lambda: list(children(broker.process.popen.pid)) == ["redis-server"], "a child was not reaped")
        self.assertEqual(children(broker.child("redis-server")), {}, "the server does not reap a zombie")
        self.assertEqual(broker.stop(), 0, broker.log())

    def test_the_acl_lock_refuses_config_set_unless_it_is_off(self):
        command = ("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
        with self.assertRaisesRegex(RedisError, "NOPERM"):
            redis(self.broker().address, *command)
        self.assertEqual(redis(self.broker(IMQ_ACL="off").address, *command), "OK")

    def test_arguments_and_an_included_file_override_only_the_defaults(self):
        included = self.file('my "own" file.conf', "appendfsync always\nhz 20\nmaxmemory-policy allkeys-lru\n")
        broker = self.broker("redis-server", "--hz", "30", IMQ_REDIS_CONF=included, IMQ_MAXMEMORY="64Mi")
        expected = {"appendfsync": "always", "hz": "30", "maxmemory-policy": "noeviction", "maxmemory": str(64 << 20)}
        self.assertEqual({name: broker.config(name) for name in expected}, expected)

    def test_other_commands_run_unchanged(self):
        env = self.variables(IMQ_BROKER_MODE="invalid")
        shell = run(ENTRYPOINT, "sh", "-c", 'cat; echo "$0"; exit 7', "a b", env=env, stdin="input ")
        self.assertEqual((shell.returncode, shell.stdout), (7, "input a b\n"))
        self.assertRegex(run(ENTRYPOINT, "flota", "--version", env=env).stdout, "^flota ")
        self.assertIn(" v=", run(ENTRYPOINT, "redis-server", "--version", env=env).stdout)

    @unittest.skipUnless(os.geteuid() == 0, "changing the user needs root")
    def test_a_user_without_a_name_can_run_it(self):
        # The checkout may be in a private home directory.
        shutil.copytree(ROOT / "deploy/entrypoint", self.programs / "entrypoint")
        entrypoint = shutil.copy(ENTRYPOINT, self.programs)
        (self.programs / "flota").unlink()
        shutil.copy(FLOTA, self.programs / "flota")
        shutil.copy(shutil.which("redis-server"), self.programs)
        self.folder.chmod(0o777)
        command = ("setpriv", "--reuid=54321", "--regid=54321", "--clear-groups", entrypoint)
        secret = self.file("password", "secret")
        secret.chmod(0o600)
        env = self.variables(IMQ_REQUIREPASS_FILE=secret)
        self.assertIn("is not a file that user 54321 can read", run(*command, env=env).stderr)
        secret.chmod(0o644)
        self.assertIn("user 54321 cannot write to the directory", run(*command, env=env).stderr)
        os.chown(env["FLOTA_DATA_DIR"], 54321, 54321)

        wait_for_event = self.watch(FLOTA_PASSWORD="secret")
        broker = Broker(self.start(*command, env=env), env).wait_until_healthy()
        wait_for_event("ready", broker.address)
        self.assertEqual(Path(f"/proc/{broker.child('flota')}").stat().st_uid, 54321)
        self.assertEqual(broker.stop(), 0, broker.log())


class Passwords(BrokerTestCase):
    def test_any_password_works_and_stays_out_of_logs_and_command_lines(self):
        from_windows = self.file("pass word", f"\ufeff{AWKWARD_PASSWORD}\r\n")
        wait_for_event = self.watch(FLOTA_PASSWORD=AWKWARD_PASSWORD)
        for lock in ("on", "off"):
            for variable in ({"IMQ_REQUIREPASS": AWKWARD_PASSWORD}, {"IMQ_REQUIREPASS_FILE": from_windows}):
                with self.subTest(lock=lock, variable=variable):
                    broker = self.broker(IMQ_ACL=lock, **variable)
                    wait_for_event("ready", broker.address)
                    self.assertFalse(answers(broker.address))
                    pids = [broker.process.popen.pid, broker.child("flota"), broker.child("redis-server")]
                    shown = "".join(Path(f"/proc/{pid}/cmdline").read_text() for pid in pids)
                    printed = run(ENTRYPOINT, env=broker.env | {"IMQ_PRINT_CONFIG": "1"})
                    self.assertIn("starts or ends with a space", printed.stderr)
                    self.assertIn("********", printed.stdout)
                    self.assertEqual(broker.stop(), 0)
                    self.assertNotIn("$(id)", shown + broker.log() + printed.stdout + printed.stderr)

    def test_a_changed_password_file_fails_readiness_but_not_liveness(self):
        broker = self.broker(IMQ_REQUIREPASS_FILE=self.file("password", "old"))
        self.file("password", "new")
        health = broker.probe("health")
        self.assertEqual((health.returncode, broker.probe("alive").returncode), (1, 0))
        self.assertIn("restart the broker", health.stderr)

    def test_an_operator_can_manage_users(self):
        users = self.file("users.acl", "user default off\nuser ops on >secret ~* &* +@all\n")
        credentials = {"FLOTA_USER": "ops", "FLOTA_PASSWORD": "secret"}
        wait_for_event = self.watch(**credentials)
        wait_for_event("ready", self.broker("--aclfile", users, IMQ_ACL="off", **credentials).address)


class Probes(BrokerTestCase):
    def statuses(self, broker):
        return broker.probe("health").returncode, broker.probe("alive").returncode

    def test_a_busy_server_is_alive_and_a_stopped_one_is_not(self):
        broker = self.broker("--lua-time-limit", "10")
        self.assertEqual(self.statuses(broker), (0, 0))
        with socket.create_connection(broker.address) as connection:
            connection.sendall(b'EVAL "while true do end" 0\r\n')
            wait_for(lambda: "BUSY" in broker.probe().stderr, broker.log)
            self.assertEqual(self.statuses(broker), (1, 0))
            redis(broker.address, "SCRIPT", "KILL")
        broker.stop()
        self.assertEqual(self.statuses(broker), (1, 1))

    def test_a_loading_server_is_alive(self):
        first = self.broker(IMQ_PERSISTENCE="rdb")
        redis(first.address, "EVAL", "for i = 1, 50000 do redis.call('SET', i, i) end", 0)
        first.stop()
        slowly = ("--key-load-delay", "2000", "--loading-process-events-interval-bytes", "1024")
        broker = self.launch(*slowly, **first.env)
        wait_for(lambda: "LOADING" in broker.probe().stderr, broker.log)
        self.assertEqual(self.statuses(broker), (1, 0))

    def test_a_frozen_server_is_not_alive(self):
        broker = self.broker()
        os.kill(broker.child("redis-server"), signal.SIGSTOP)
        alive = broker.probe("alive")
        self.assertEqual(alive.returncode, 1)
        self.assertIn("no reply to PING", alive.stderr)


class Data(BrokerTestCase):
    def test_a_path_cannot_inject_configuration(self):
        directory = self.folder / "a \"b\" \\n 'c' $HOME [d]*"
        self.assertEqual(self.broker(FLOTA_DATA_DIR=directory).config("dir"), str(directory))

    def test_changing_the_persistence_keeps_the_data(self):
        broker = self.broker(IMQ_PERSISTENCE="rdb")
        env = broker.env
        for persistence in ("aof", "both"):
            redis(broker.address, "INCR", "starts")
            self.assertEqual(broker.stop(), 0, broker.log())
            broker = self.broker(**env | {"IMQ_PERSISTENCE": persistence})
        self.assertEqual(redis(broker.address, "INCR", "starts"), 3)
        broker.stop()

        self.assert_refused("would ignore the append-only file", "once with both", **env)
        for path in Path(env["FLOTA_DATA_DIR"]).glob("appendonly*"):
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        self.assertEqual(redis(self.broker(**env).address, "GET", "starts"), "3")

    def stopped_broker(self, **variables):
        """Returns the variables and the directory of a broker that has stored a key and stopped."""
        broker = self.broker(**variables)
        redis(broker.address, "SET", "kept", "yes")
        self.assertEqual(broker.stop(), 0, broker.log())
        return broker.env, Path(broker.env["FLOTA_DATA_DIR"])

    def test_a_snapshot_that_the_server_cannot_read_stays_in_place(self):
        env, directory = self.stopped_broker(IMQ_PERSISTENCE="rdb")
        snapshot = directory / "dump.rdb"
        good, names = snapshot.read_bytes(), sorted(directory.iterdir())
        for content, problem, remedy in [
            (b"REDIS0999" + good[9:], "dump.rdb' (REDIS0999)", "the image that wrote this volume"),
            (b"VALKEY999" + good[9:], "dump.rdb' (VALKEY999)", "the image that wrote this volume"),
            (good[:-12], "did not load", "restore a backup"),
        ]:
            with self.subTest(problem):
                snapshot.write_bytes(content)
                self.assert_refused(problem, remedy, **env | {"IMQ_PERSISTENCE": "aof"})
                self.assertEqual((sorted(directory.iterdir()), snapshot.read_bytes()), (names, content))
        snapshot.write_bytes(good)
        self.assertEqual(redis(self.broker(**env).address, "GET", "kept"), "yes")

    def test_a_streamed_snapshot_is_restored_only_onto_an_empty_volume(self):
        source = self.start_redis("--repl-diskless-sync-delay", "0")
        redis(source, "SET", "kept", "yes")
        env = self.variables()
        snapshot = Path(env["FLOTA_DATA_DIR"], "dump.rdb")
        stream = ("sh", "-c", 'redis-cli -p "$0" --rdb - >"$1"', source[1], snapshot)
        run(*stream, env={})
        broker = self.broker(**env)
        self.assertEqual(redis(broker.address, "GETSET", "kept", "newer"), "yes")
        self.assertEqual((broker.stop(), snapshot.exists()), (0, False), broker.log())

        run(*stream, env={})
        broker = self.broker(**env)
        self.assertEqual(redis(broker.address, "GET", "kept"), "newer")
        self.assertRegex(broker.log(), "warning: ignoring .*dump.rdb")

    def test_a_snapshot_stays_in_place_if_its_conversion_does_not_fit(self):
        source, snapshot = self.start_redis("--repl-diskless-sync-delay", "0"), self.folder / "dump.rdb"
        redis(source, "SET", "large", os.urandom(300_000).hex())
        run("redis-cli", "-p", source[1], "--rdb", snapshot, env={})
        script = 'mount -t tmpfs -o size=800k none "$2" && cp "$1" "$2" && "$0"; cmp "$1" "$2/dump.rdb" && ls -A "$2"'
        env = self.variables()
        result = run("unshare", "-rm", "sh", "-c", script, ENTRYPOINT, snapshot, env["FLOTA_DATA_DIR"], env=env)
        self.assertIn("needs room for a second copy", result.stderr)
        self.assertEqual(set(result.stdout.split()), {".lock", "dump.rdb"})

    def test_a_failed_start_names_the_format_of_another_server(self):
        for persistence, pattern in [("rdb", "dump.rdb"), ("aof", "appendonlydir/*.base.rdb")]:
            with self.subTest(persistence):
                env, directory = self.stopped_broker(IMQ_PERSISTENCE=persistence)
                (snapshot,) = directory.glob(pattern)
                good = snapshot.read_bytes()
                snapshot.write_bytes(b"REDIS0999" + good[9:])
                failed = self.launch(**env)
                self.assertEqual(failed.process.wait(), 1, failed.log())
                self.assertIn(f"cannot read the format of '{snapshot}' (REDIS0999)", failed.log())

                snapshot.write_bytes(good)
                broker = self.broker(**env)
                self.assertEqual(redis(broker.address, "GET", "kept"), "yes")
                os.kill(broker.child("redis-server"), signal.SIGKILL)
                broker.process.wait()
                self.assertNotIn("cannot read", broker.log())

    @unittest.skipUnless(REDIS_6.exists(), "needs Redis 6.2: run sim/servers.sh target/servers")
    def test_redis_6_does_not_start_empty_on_the_volume_of_a_later_server(self):
        env, _ = self.stopped_broker()
        self.assert_refused("Redis 6 would ignore", "the image that wrote this volume", REDIS_6, **env)

    def test_two_brokers_cannot_use_one_directory(self):
        directory = self.broker().env["FLOTA_DATA_DIR"]
        self.assert_refused("another broker is using", "FLOTA_DATA_SLOTS=on", FLOTA_DATA_DIR=directory)
        self.assert_refused("would ignore the data", "slot-1", FLOTA_DATA_DIR=directory, FLOTA_DATA_SLOTS="on")

    def test_brokers_share_a_volume_in_slots(self):
        shared = {"FLOTA_DATA_DIR": self.folder / "volume", "FLOTA_DATA_SLOTS": "on"}
        brokers = [self.launch(**shared) for _ in range(3)]
        for number, broker in enumerate(brokers):
            redis(broker.wait_until_healthy().address, "SET", "number", number)
        for broker in brokers:
            broker.stop()
        numbers = [redis(self.broker(**shared).address, "GET", "number") for _ in range(3)]
        self.assertEqual(sorted(numbers), ["0", "1", "2"])
        self.assert_refused("would ignore the slots", "FLOTA_DATA_SLOTS=on", FLOTA_DATA_DIR=shared["FLOTA_DATA_DIR"])


class Supervision(BrokerTestCase):
    def announced_broker(self, **options):
        self.wait_for_event = self.watch()
        broker = self.broker(**options)
        self.wait_for_event("ready", broker.address)
        return broker

    def test_the_server_outlives_the_announcer_even_if_the_whole_group_is_signalled(self):
        broker = self.announced_broker()
        announcer, server = broker.child("flota"), broker.child("redis-server")
        os.kill(announcer, signal.SIGSTOP)
        for _ in range(2):
            os.killpg(broker.process.popen.pid, signal.SIGTERM)
            broker.wait_for_log("stopping the announcer")
            self.assertEqual(broker.probe().returncode, 0)
        self.assertNotIn("Received SIGTERM", broker.log())

        os.kill(announcer, signal.SIGCONT)
        self.assertEqual(broker.process.wait(), 0, broker.log())
        self.wait_for_event("withdrawn", broker.address)
        self.assertIn("ready to exit", broker.log())
        self.assertFalse(is_running(server))

    def test_sighup_is_ignored_and_sigint_stops_the_broker(self):
        broker = self.announced_broker()
        broker.process.popen.send_signal(signal.SIGHUP)
        self.assertEqual(broker.probe().returncode, 0)
        broker.process.popen.send_signal(signal.SIGINT)
        self.assertEqual(broker.process.wait(), 130, broker.log())
        self.wait_for_event("withdrawn", broker.address)
        self.assertIn("ready to exit", broker.log())

    def test_an_announcer_that_misses_a_signal_as_it_starts_is_still_stopped(self):
        library = self.folder / "stall.so"
        compiled = run("cc", "-shared", "-fPIC", "-o", library, self.file("stall.c", STALL_IN_SIGACTION), env={})
        self.assertEqual(compiled.returncode, 0, compiled.stderr)
        broker = self.launch(LD_PRELOAD=library)
        broker.wait_for_log("stalled in sigaction")
        self.assertEqual(broker.stop(), 0, broker.log())
        self.assertEqual(broker.log().count("stopping the announcer"), 1)
        self.assertIn("ready to exit", broker.log())

    def test_a_killed_server_is_withdrawn(self):
        broker = self.announced_broker()
        announcer = broker.child("flota")
        os.kill(broker.child("redis-server"), signal.SIGKILL)
        self.assertEqual(broker.process.wait(), 137, broker.log())
        self.wait_for_event("withdrawn", broker.address)
        self.assertFalse(is_running(announcer))

    def test_a_server_that_exits_by_itself_is_a_failure(self):
        broker = self.announced_broker()
        os.kill(broker.child("redis-server"), signal.SIGTERM)
        self.assertEqual(broker.process.wait(), 1, broker.log())

    def test_a_killed_announcer_stops_the_server(self):
        broker = self.announced_broker()
        os.kill(broker.child("flota"), signal.SIGKILL)
        self.assertEqual(broker.process.wait(), 137, broker.log())
        self.assertIn("ready to exit", broker.log())

    def test_an_announcer_that_refuses_its_settings_stops_the_server(self):
        broker = self.launch(REDIS_BROADCAST_NAME="x" * 2000)
        self.assertEqual(broker.process.wait(), 2, broker.log())
        self.assertIn("the announcer exited with status 2", broker.log())
        self.assertIn("ready to exit", broker.log())

    def test_another_server_on_the_port_is_not_announced(self):
        host, port = self.start_redis()
        broker = self.launch(FLOTA_LISTEN=f"{host}:{port}")
        self.assertEqual(broker.process.wait(), 1, broker.log())
        self.assertIn("Address already in use", broker.log())
        self.assertIn("total_connections_received:2\r", redis((host, port), "INFO", "stats"))

    def test_the_children_die_with_a_killed_entrypoint(self):
        broker = self.announced_broker()
        pids = [broker.child("flota"), broker.child("redis-server")]
        broker.process.popen.kill()
        wait_for(lambda: not any(map(is_running, pids)), "the children still run")

    def test_as_pid_1_it_reaps_orphans_and_handles_sigterm(self):
        unshare = ("unshare", "--map-root-user", "--pid", "--fork", "--mount-proc", "--kill-child")
        broker = self.announced_broker(prefix=unshare)
        (init,) = children(broker.process.popen.pid).values()
        self.assertRegex(Path(f"/proc/{init}/status").read_text(), r"NSpid:.*\t1\n")
        enter = ("nsenter", f"--target={init}", "--user", "--preserve-credentials", "--pid")
        run(*enter, "sh", "-c", "sleep 600 >/dev/null 2>&1 &", env={})
        orphan = wait_for(lambda: children(init).get("sleep"), "the orphan was not adopted")
        os.kill(orphan, signal.SIGKILL)
        wait_for(lambda: not Path(f"/proc/{orphan}").exists(), "the orphan stays a zombie")

        os.kill(init, signal.SIGTERM)
        self.assertEqual(broker.process.wait(), 0, broker.log())
        self.wait_for_event("withdrawn", broker.address)
        self.assertIn("ready to exit", broker.log())
