"""The entrypoint's variables: the configuration that they produce, and each refusal with its remedy."""

import re

from brokers import ENTRYPOINT, BrokerTestCase, run

# The variables, a part of the error and a part of the hint.
REFUSED_VARIABLES = [
    ({"IMQ_BROKER_MODE": "multicast"}, "IMQ_BROKER_MODE='multicast' is invalid", "promoter, unicaster, none"),
    ({"IMQ_PERSISTENCE": "yes"}, "IMQ_PERSISTENCE='yes'", "aof, rdb, both, off"),
    ({"IMQ_ACL": "*"}, "IMQ_ACL='*'", "auto, on, off"),
    ({"IMQ_TLS": "maybe"}, "IMQ_TLS='maybe'", "auto, on, off"),
    ({"IMQ_TLS": "on"}, "needs a certificate and its key", "IMQ_TLS_CERT_FILE"),
    ({"IMQ_PRINT_CONFIG": "please"}, "IMQ_PRINT_CONFIG", "off, on"),
    ({"IMQ_KEYSPACE_EVENTS": "Kq"}, "unknown flag", "KEA$"),
    ({"IMQ_MAXMEMORY": "1.5gb"}, "IMQ_MAXMEMORY='1.5gb' is invalid", "whole number"),
    ({"IMQ_MAXMEMORY": "512"}, "only 512 bytes", "512mb"),
    ({"IMQ_MAXMEMORY": "99999999999999999999gb"}, "is invalid", "whole number"),
    ({"IMQ_MAXMEMORY": "1gb\nport 1"}, r"$'1gb\nport 1' contains a control character", "one line"),
    ({"IMQ_REQUIREPASS": "secret\nport 1"}, "IMQ_REQUIREPASS contains a line break", "one line"),
    ({"IMQ_REQUIREPASS_FILE": "/missing"}, "'/missing' is not a file", "mount the file"),
    ({"IMQ_REDIS_CONF": "/"}, "IMQ_REDIS_CONF='/' is not a file", "mount the file"),
    ({"FLOTA_PASSWORD": "secret"}, "the server has no password", "IMQ_REQUIREPASS"),
    ({"FLOTA_LISTEN": "6379"}, "FLOTA_LISTEN='6379'", "IP:PORT"),
    ({"FLOTA_LISTEN": "127.0.0.1:65536"}, "FLOTA_LISTEN", "IP:PORT"),
    ({"FLOTA_LISTEN": "127.0.0.256:6379"}, "FLOTA_LISTEN", "IP:PORT"),
    ({"FLOTA_DATA_DIR": "/dev/null/data"}, "cannot write to the directory", "mount a volume"),
    ({"FLOTA_DATA_DIR": "/tmp/a\nport 1"}, "control character", "one line"),
    ({"TMPDIR": "/dev/null/tmp"}, "cannot write to the directory", "emptyDir"),
    ({"TMPDIR": "/tmp/a\nport 1"}, "control character", "one line"),
    ({"TMPDIR": "/tmp/" + "x" * 80}, "too long for a Unix socket", "75 bytes"),
    ({"FLOTA_ADVERTISE": "127.0.0.1:0"}, "FLOTA_ADVERTISE='127.0.0.1:0' is invalid", "IP:PORT"),
    ({"FLOTA_ANNOUNCE_TO": "127.0.0.1:1,127.0.0.1:x"}, "FLOTA_ANNOUNCE_TO", "HOST:PORT"),
    ({"FLOTA_DRAIN_ON_STOP": "soon"}, "FLOTA_DRAIN_ON_STOP='soon' is invalid", "60s"),
    ({"FLOTA_METRICS": "9464"}, "FLOTA_METRICS='9464' is invalid", "IP:PORT"),
    ({"FLOTA_METRICS": "127.0.0.1:9464", "IMQ_BROKER_MODE": "none"}, "needs the announcer", "unset FLOTA_METRICS"),
    ({"FLOTA_ANNOUNCE_KEY_FILE": "/missing"}, "FLOTA_ANNOUNCE_KEY_FILE", "mount the file"),
    ({"FLOTA_SELECTOR": "app=shop"}, "IMQ_BROKER_MODE is promoter", "unicaster"),
    ({"FLOTA_DATA_VOLUME": "data"}, "IMQ_BROKER_MODE is promoter", "unicaster"),
    ({"REDIS_BROADCAST_PORT": "0"}, "REDIS_BROADCAST_PORT='0'", "1 to 65535"),
    ({"REDIS_BROADCAST_INTERVAL": "1s"}, "REDIS_BROADCAST_INTERVAL='1s'", "whole number of seconds"),
    ({"REDIS_BROADCAST_NAME": "a\tb"}, "control character", "one line"),
    ({"REDIS_BROADCAST_TLS": "Yes"}, "TLS is off", "IMQ_TLS_CERT_FILE"),
]

# The arguments, and a part of the hint.
REFUSED_ARGUMENTS = [
    (["--maxmemory-policy", "allkeys-lru"], "noeviction"),
    (["--hz", "10", "--PORT 7000"], "FLOTA_LISTEN"),
    (["--dir", "/tmp"], "FLOTA_DATA_DIR"),
    (["--appendonly", "no"], "IMQ_PERSISTENCE"),
    (["--requirepass", "secret"], "IMQ_REQUIREPASS"),
    (["--requirepass=secret"], "IMQ_REQUIREPASS"),
    (["--notify-keyspace-events", "K"], "IMQ_KEYSPACE_EVENTS"),
    (["--tls-port", "6380"], "IMQ_TLS_"),
    (["--daemonize", "yes"], "supervise"),
    (["--cluster-enabled", "yes"], "standalone"),
    (["--aclfile", "users.acl"], "IMQ_ACL=off"),
    (["--include", "redis.conf"], "IMQ_REDIS_CONF"),
    (["redis-server", "/etc/redis.conf"], "IMQ_REDIS_CONF"),
]


class Refusals(BrokerTestCase):
    def test_variables(self):
        for variables, problem, remedy in REFUSED_VARIABLES:
            with self.subTest(variables):
                self.assertNotIn("secret\n", self.assert_refused(problem, remedy, **variables))

    def test_arguments(self):
        for arguments, remedy in REFUSED_ARGUMENTS:
            with self.subTest(arguments):
                self.assertNotIn("secret", self.assert_refused("server argument", remedy, *arguments))

    def test_password_files(self):
        for content, problem, remedy in [
            (b"\n", "is empty", "write the secret"),
            (b"hunter2\nhunter3\n", "line break", "one line"),
            ("hunter2".encode("utf-16"), "not UTF-8", "UTF-16"),
            (b"hunter2\xff", "not UTF-8", "openssl rand"),
        ]:
            with self.subTest(content):
                output = self.assert_refused(problem, remedy, IMQ_REQUIREPASS_FILE=self.file("password", content))
                self.assertNotIn("hunter", output)
        both = {"IMQ_REQUIREPASS": "one", "IMQ_REQUIREPASS_FILE": self.file("password", "two")}
        self.assert_refused("different passwords", "only one", **both)

    def test_included_files(self):
        for name, content, problem, remedy in [
            ("redis.conf", " RequirePass secret\n", "sets requirepass", "IMQ_REQUIREPASS"),
            ("redis.conf", "user default on >secret\n", "the default user", "IMQ_ACL=off"),
            ("redis[1].conf", "", "pattern", "rename"),
        ]:
            with self.subTest(content):
                self.assert_refused(problem, remedy, IMQ_REDIS_CONF=self.file(name, content))

    def test_unicaster_without_credentials(self):
        # An empty /var/run hides the token if the tests themselves run in a pod.
        hidden = ("unshare", "-rm", "sh", "-c", 'mount -t tmpfs none /var/run && exec "$0"', ENTRYPOINT)
        result = run(*hidden, env=self.variables(IMQ_BROKER_MODE="unicaster", IMQ_PRINT_CONFIG="1"))
        self.assertEqual(result.returncode, 2)
        self.assertRegex(result.stderr, "service account token.*\nhint: set automountServiceAccountToken")


class PrintedConfiguration(BrokerTestCase):
    def test_a_misspelt_variable_is_reported(self):
        given = {"IMQ_REQUIRE_PASS": "secret", "IMQ_TLS_PLAINTEXT": "off", "FLOTA_PORT": "tcp://10.0.0.1:6379"}
        stderr = run(ENTRYPOINT, env=self.variables(IMQ_PRINT_CONFIG="1", **given)).stderr
        self.assertEqual(re.findall(r"unknown variable (\w+)", stderr), ["IMQ_REQUIRE_PASS"])
        self.assertNotIn("secret", stderr)

    def printed(self, *command, **variables):
        result = run(*(command or [ENTRYPOINT]), env=self.variables(IMQ_PRINT_CONFIG="1", **variables))
        return result.stdout.splitlines() + result.stderr.splitlines()

    def with_memory_limit(self, limit, *arguments, **variables):
        """Prints the configuration in a mount namespace with made-up cgroup files."""
        script = """
            mount -t tmpfs none /sys/fs/cgroup && mkdir /sys/fs/cgroup/memory &&
            echo "$0" | tee /sys/fs/cgroup/memory.max >/sys/fs/cgroup/memory/memory.limit_in_bytes && exec "$@"
        """
        lines = self.printed("unshare", "-rm", "sh", "-c", script, limit, ENTRYPOINT, *arguments, **variables)
        return "\n".join(lines)

    def test_maxmemory_follows_the_limit_of_the_container(self):
        self.assertIn("\nmaxmemory 500000000\n", self.with_memory_limit(10**9))
        self.assertIn("\nmaxmemory 700000000\n", self.with_memory_limit(10**9, IMQ_MAXMEMORY="70%"))
        self.assertIn("\nmaxmemory 0\n", self.with_memory_limit(10**9, IMQ_MAXMEMORY="0"))
        self.assertIn("is not below the container's memory limit", self.with_memory_limit(10**9, IMQ_MAXMEMORY="1gb"))

    def test_unlimited_memory_causes_a_warning(self):
        for unlimited in ("max", 9223372036854771712):
            self.assertIn("warning: memory is not limited", self.with_memory_limit(unlimited))
            self.assertIn("has no memory limit", self.with_memory_limit(unlimited, IMQ_MAXMEMORY="70%"))
        self.assertNotIn("memory is not limited", self.with_memory_limit("max", "--maxmemory", "1gb"))

    def test_values_may_have_any_case_and_surrounding_white_space(self):
        lines = self.printed(IMQ_PERSISTENCE=" RDB\r", IMQ_MAXMEMORY="08 MB\n", IMQ_ACL="False", IMQ_REQUIREPASS="x")
        self.assertLessEqual({"appendonly no", "maxmemory 8388608", "requirepass ********"}, set(lines))

    def test_an_ipv6_address_gets_brackets(self):
        lines = self.printed(FLOTA_LISTEN="[::]:7000", FLOTA_ADVERTISE="::1", FLOTA_ANNOUNCE_TO=None)
        self.assertLessEqual(
            {"bind ::", "# announcer: flota announce --redis=[::1]:7000 --advertise=[::1]"}, set(lines)
        )
