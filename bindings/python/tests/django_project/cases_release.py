"""Exchanges tasks and results with the backend of the first release that had one. Needs the git history."""

import io
import json
import subprocess
import tarfile
from pathlib import Path

import pytest
from processes import python, until

import flota

RELEASE = "5237f8d03276f0256af7900d2b2da6bc73b2df2f"
ENQUEUE = """
from datetime import timedelta
from django.utils import timezone
from store.tasks import echo, fail

soon, far = (echo.using(run_after=timezone.now() + timedelta(seconds=n)) for n in (0.2, 3600))
sent = echo.using(queue_name="mail").enqueue(1, to="é"), soon.enqueue(), fail.enqueue(1), fail.enqueue(5), far.enqueue()
answer = [result.id for result in sent]
"""
READ = """
from django.tasks import default_task_backend

answer = []
for it in map(default_task_backend.get_result, {ids}):
    value = it.return_value if it.status == "SUCCESSFUL" else None
    error = it.errors[-1].exception_class_path if it.status == "FAILED" else None
    answer.append([it.task.name, it.task.queue_name, it.status, it.attempts, value, error])
"""
WAITING = [
    [name, queue, "READY", 0, None, None]
    for name, queue in zip(["echo", "echo", "fail", "fail", "echo"], ["mail", *["default"] * 4], strict=True)
]
FINISHED = [
    ["echo", "mail", "SUCCESSFUL", 1, [[1], {"to": "é"}], None],
    ["echo", "default", "SUCCESSFUL", 1, [[], {}], None],
    ["fail", "default", "SUCCESSFUL", 2, "recovered", None],
    ["fail", "default", "FAILED", 5, None, "builtins.KeyError"],
    WAITING[-1],
]


class Version:
    """Runs Python with the package `flota` in a folder."""

    def __init__(self, folder, brokers):
        self._folder, self._brokers = folder, brokers

    def run(self, *arguments):
        return python(*arguments, brokers=self._brokers, env={"PYTHONPATH": str(self._folder)})

    def answer(self, source):
        source += "\nimport json; print('=', json.dumps(answer))"
        with self.run("manage.py", "shell", "--no-imports", "-c", source) as it:
            return json.loads(next(line for line in it.finish().splitlines() if line.startswith("= "))[2:])


@pytest.fixture
def versions(flota_brokers, tmp_path):
    """The released backend runs on the current package, because the native interface is private and has changed."""
    package, released = Path(flota.__file__).parent, tmp_path / "flota"
    command = ["git", "archive", f"{RELEASE}:bindings/python/src/flota", "django"]
    archive = subprocess.run(command, cwd=Path(__file__).parents[4], stdout=subprocess.PIPE, check=True).stdout
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        files.extractall(released, filter="data")
    for path in package.iterdir():
        if path.name != "django":
            (released / path.name).symlink_to(path)
    old, new = (Version(folder, flota_brokers.addresses[0]) for folder in (tmp_path, package.parent))
    assert old.answer("import flota.django; answer = flota.django.__file__") == str(released / "django/__init__.py")
    return {"old": old, "new": new}


@pytest.mark.parametrize(("producer", "consumer"), [("old", "new"), ("new", "old")])
def test_each_version_runs_the_tasks_of_the_other_and_both_read_the_results(versions, producer, consumer):
    ids = versions[producer].answer(ENQUEUE)
    read = READ.format(ids=ids)
    assert [version.answer(read) for version in versions.values()] == [WAITING] * 2
    # The released `flota_worker` command calls the supervisor, whose interface is private too.
    with versions[consumer].run("-m", "flota", "flota.django:worker") as worker:
        until(lambda: versions[consumer].answer(read) == FINISHED, lambda: worker.output)
    assert versions[producer].answer(read) == FINISHED
    # Only a current worker notes the earlier errors, and only a current reader finds them.
    count = f"from store.tasks import fail; answer = len(fail.get_result({ids[3]!r}).errors)"
    assert [version.answer(count) for version in versions.values()] == [1, 5 if consumer == "new" else 1]
