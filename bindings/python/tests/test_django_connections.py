"""Django's database and cache connections, in handlers that need not be Django's tasks."""

import glob
import importlib.util
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from processes import python, write

TESTS = Path(__file__).parent
needs_django = pytest.mark.skipif(not importlib.util.find_spec("django"), reason="Django is not installed")

HANDLERS = """
    import asyncio, sys, flota
    fleet = flota.connect()
    tasks = fleet.tasks("tasks", concurrency=1)

    @tasks.task
    def plain():
        return use()

    @tasks.task
    async def in_thread():
        return await asyncio.to_thread(use)
"""


@needs_django
def test_on_postgresql():
    # Debian keeps the server's programs out of PATH.
    path = os.pathsep.join([os.environ["PATH"], *glob.glob("/usr/lib/postgresql/*/bin")])
    assert shutil.which("initdb", path=path), "this test needs the programs of a PostgreSQL server"
    env = os.environ | {"PATH": path, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    env["PYTHONPATH"] = os.pathsep.join([str(TESTS), env.get("PYTHONPATH", "")])
    command = sys.executable, "-m", "pytest", "-p", "flota.testing", "--confcutdir", ".", "cases.py"
    subprocess.run(command, cwd=TESTS / "django_project/postgres", env=env, check=True)


def test_a_worker_does_not_import_django(flota_brokers, tmp_path):
    source = """
        use = lambda: [name for name in sys.modules if name.startswith(("django", "asgiref"))]
        with flota.Worker(tasks):
            print("imported:", plain.send().result() + in_thread.send().result())
    """
    with python(write(tmp_path / "app.py", HANDLERS, source), brokers=flota_brokers.addresses[0]) as program:
        assert "imported: []" in program.finish()


@needs_django
def test_django_can_be_set_up_after_the_worker_has_started(flota_brokers, tmp_path):
    source = """
        from django.conf import settings
        from django.db import connection

        def use():
            if settings.configured:
                was_closed = connection.connection is None
                connection.ensure_connection()
                return was_closed

        with flota.Worker(tasks):
            print("before:", [task.send().result() for task in (plain, in_thread)])
            settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}})
            print("after:", {task.send().result() for task in (plain, in_thread) * 3})
    """
    app = write(tmp_path / "app.py", HANDLERS, source)
    with python(app, brokers=flota_brokers.addresses[0], cwd=tmp_path) as program:
        assert "before: [None, None]\nafter: {True}" in program.finish()
