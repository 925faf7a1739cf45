"""Runs the tests of `django_project`. Django's settings are global, so they get processes of their own."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.skipif(sys.version_info < (3, 12), reason="Django 6 needs Python 3.12")


@pytest.mark.parametrize(
    "command",
    ["-m pytest -p flota.testing -p pytest_django.plugin --noconftest --ds store.settings cases.py", "manage.py test"],
    ids=["pytest", "manage.py"],
)
def test_project(command, tmp_path):
    env = os.environ | {"STORE_DATABASE": str(tmp_path / "db"), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    tests = Path(__file__).parent
    env["PYTHONPATH"] = os.pathsep.join([str(tests), env.get("PYTHONPATH", "")])
    subprocess.run([sys.executable, *command.split()], cwd=tests / "django_project", env=env, check=True)
