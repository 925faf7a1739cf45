"""Runs the tests of `django_project`, and the examples of docs/django.md as they stand.

Django's settings are global, so they get processes of their own.
"""

import os
import re
import subprocess
import sys
from pathlib import Path

import django
import pytest
from processes import python, write

pytestmark = pytest.mark.skipif(django.VERSION < (6,), reason="the backend needs Django 6")

TESTS = Path(__file__).parent
PROJECT = TESTS / "django_project"
PYTEST = "-m pytest -p flota.testing -p pytest_django.plugin --confcutdir . --ds store.settings"
GUIDE = (TESTS.parents[2] / "docs/django.md").read_text()
EXAMPLES = re.findall(r"```python\n# ([^\s,]+).*?\n(.*?)```", GUIDE, re.DOTALL)


@pytest.mark.parametrize("name", [*sorted(path.name for path in PROJECT.glob("cases*.py")), "manage.py"])
def test_project(name, tmp_path):
    command = "manage.py test" if name == "manage.py" else f"{PYTEST} {name}"
    env = os.environ | {"STORE_DATABASE": str(tmp_path / "db"), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    env["PYTHONPATH"] = os.pathsep.join([str(TESTS), env.get("PYTHONPATH", "")])
    subprocess.run([sys.executable, *command.split()], cwd=PROJECT, env=env, check=True)


def test_the_guides_application_runs(tmp_path):
    assert GUIDE.count("```python") == len(EXAMPLES)
    for name, source in EXAMPLES:
        path = tmp_path / name
        path.parent.mkdir(exist_ok=True)
        path.with_name("__init__.py").touch()
        with path.open("a") as file:
            file.write(source)
    source = """
        import queue, flota.django
        from django.tasks.signals import task_finished
        from . import operations
        from .views import checkout

        def test(flota_brokers, transactional_db, caplog):
            caplog.set_level("INFO", "flota")
            results = queue.SimpleQueue()
            task_finished.connect(lambda task_result, **_: results.put(task_result), weak=False)
            with flota.django.worker():
                assert checkout(None, 8).status_code == 202
                while results.get(timeout=90).return_value != "billed 8":
                    pass
                assert (operations.is_live(), operations.replay_bills()) == (True, 0)
            assert "started the handler of schedule nightly of reports" in caplog.text
    """
    write(tmp_path / "shop/test_views.py", source)
    command = "-m", "pytest", "-p", "flota.testing", "--ds", "mysite.settings", "shop"
    with python(*command, brokers="not an address", cwd=tmp_path) as tests:
        assert "2 passed" in tests.finish()
