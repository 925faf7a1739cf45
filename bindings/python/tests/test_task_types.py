"""Has the real type checkers read typed/calls.py."""

import json
import sys
from pathlib import Path

import pytest
from processes import python

CALLS = Path(__file__).with_name("typed") / "calls.py"


def test_mypy_infers_results_and_rejects_wrong_calls(tmp_path: Path) -> None:
    pytest.importorskip("mypy")
    with python("-m", "mypy", "--strict", CALLS, brokers="", cwd=tmp_path) as mypy:
        mypy.finish()


def test_pyright_infers_results_and_rejects_wrong_calls(tmp_path: Path) -> None:
    pytest.importorskip("pyright")
    # With --outputjson, the launcher does not ask PyPI for a newer version.
    command = ("-m", "pyright", "--outputjson", "--pythonpath", sys.executable, CALLS)
    with python(*command, brokers="", cwd=tmp_path) as pyright:
        summary = json.loads(pyright.finish())["summary"]
    assert (summary["filesAnalyzed"], summary["errorCount"], summary["warningCount"]) == (1, 0, 0)
