"""Sets Django up, from version 5.2, with a PostgreSQL server and a Redis cache."""

import contextlib
import os
import shutil
import signal
import tempfile

import django
import psycopg
import pytest
from django.conf import settings
from processes import Program, free_port, redis_server, until

# Each is also the application name of its connections.
DATABASES = {
    "default": {},
    "kept": {"CONN_MAX_AGE": None, "CONN_HEALTH_CHECKS": True},
    "unchecked": {"CONN_MAX_AGE": None},
    "aging": {"CONN_MAX_AGE": 0.1},
    "pooled": {"CONN_HEALTH_CHECKS": True, "OPTIONS": {"pool": {"min_size": 2, "timeout": 90}}},
}


class Postgres(contextlib.ExitStack):
    def __init__(self):
        super().__init__()
        self.port, self._directory = free_port(), self.enter_context(tempfile.TemporaryDirectory())
        self._options = {"cwd": self._directory}
        if os.getuid() == 0:  # PostgreSQL refuses to run as root.
            self._options["user"] = "nobody"
            shutil.chown(self._directory, "nobody")
        with Program("initdb", "--no-sync", "-A", "trust", "-U", "postgres", ".", **self._options) as initdb:
            initdb.finish()
        self._start()
        self.callback(self._stop)

    def restart(self):
        self._stop()
        self._start()

    def sessions(self, alias):
        """Returns the process ids that the server lists for a database of the settings."""
        return {pid for (pid,) in self._query("select pid from pg_stat_activity where application_name = %s", alias)}

    def terminate(self, pid):
        self._query("select pg_terminate_backend(%s)", pid)
        until(lambda: not self._query("select from pg_stat_activity where pid = %s", pid))

    def _query(self, text, *values):
        with psycopg.connect(host="127.0.0.1", port=self.port, user="postgres") as connection:
            return connection.execute(text, values).fetchall()

    def _start(self):
        command = "postgres", "-D", ".", "-h", "127.0.0.1", "-p", self.port, "-k", "", "-F"
        self._server = Program(*command, env={"LC_ALL": "C"}, **self._options)
        self._server.expect("ready to accept connections")

    def _stop(self):
        with self._server:
            self._server.signal(signal.SIGINT)
            self._server.wait()


def pytest_configure(config):
    servers = contextlib.ExitStack()
    config.add_cleanup(servers.close)
    config.postgres, config.cache_server = servers.enter_context(Postgres()), servers.enter_context(redis_server())
    server = {"NAME": "postgres", "USER": "postgres", "HOST": "127.0.0.1", "PORT": config.postgres.port}
    server["ENGINE"] = "django.db.backends.postgresql"
    cache = {"BACKEND": "django.core.cache.backends.redis.RedisCache"}
    settings.configure(
        DATABASES={
            alias: server | own | {"OPTIONS": {"application_name": alias, **own.get("OPTIONS", {})}}
            for alias, own in DATABASES.items()
        },
        CACHES={"default": cache | {"LOCATION": f"redis://{config.cache_server.address}"}, "broken": {"BACKEND": "no"}},
        TASKS={"default": {"BACKEND": "flota.django.Backend", "OPTIONS": {"group": {"concurrency": 1}}}},
    )
    django.setup()


@pytest.fixture
def postgres(pytestconfig):
    return pytestconfig.postgres
