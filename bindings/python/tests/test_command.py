"""Runs `python -m flota` with real processes and signals."""

import contextlib
import os
import re
import sys
import time
from signal import SIGINT, SIGKILL, SIGTERM

import pytest
from processes import is_running, python, redis_server, until, write

import flota
from flota._flags import FlagError, Flags

APP = """
    import ctypes, multiprocessing, os, subprocess, time
    import flota

    def wait_for_release():
        os.write(1, b"waiting in %d\\n" % os.getpid())
        while not os.path.exists("release"):
            time.sleep(0.02)

    fleet = flota.connect()

    @fleet.topic("jobs").group("all", concurrency=1, grace="5m", handler_timeout="5m").handler
    def handle(job):
        if job.data == "wait":
            wait_for_release()
        elif job.data == "hold the GIL":
            helper = subprocess.Popen(["sleep", "300"])
            line = b"waiting in %d\\n" % helper.pid
            libc = ctypes.PyDLL(None)
            libc.write(1, line, len(line))
            libc.system(b"sleep 300")
        elif job.data == "poison":
            os._exit(2)
        elif job.data in multiprocessing.get_all_start_methods():
            with multiprocessing.get_context(job.data).Pool(1) as pool:
                pool.apply(wait_for_release)
        print(f"handled {job.data}")

    worker = flota.Worker(handle)

    def make():
        return worker

    async def amake():
        return worker
"""
TWO = ["--processes", "2"]
both_modes = pytest.mark.parametrize("mode", [[], TWO], ids=["alone", "supervised"])


@pytest.fixture
def broker():
    with redis_server() as server:
        yield server.address


@pytest.fixture
def jobs(broker):
    with flota.connect(broker) as fleet:
        yield fleet.topic("jobs")


@pytest.fixture
def start(broker, tmp_path):
    with contextlib.ExitStack() as stack:

        def start(*flags, target="app:worker", extra=""):
            write(tmp_path / "app.py", APP, extra)
            return stack.enter_context(python("-m", "flota", target, *flags, brokers=broker, cwd=tmp_path))

        yield start


def children(program, count):
    program.expect(" started (", count)
    return [int(pid) for pid in re.findall(r"process (\d+) started", program.output)]


def waiting(program):
    program.expect("waiting in")
    return int(re.search(r"waiting in (\d+)", program.output)[1])


@pytest.mark.parametrize("name", ["worker", "make", "handle"])
def test_each_kind_of_target_runs(start, jobs, name):
    program = start(target=f"app:{name}")
    jobs.send("one")
    program.expect("handled one")
    program.signal(SIGTERM)
    program.finish()


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("app", "expected a module and a name"),
        (".app:worker", "expected a module and a name"),
        ("app.py:worker", "leave out '.py'"),
        ("absent.jobs:worker", "no module named 'absent.jobs'"),
        ("app:absent", "has no attribute 'absent'"),
        ("app:absent --processes 4", "has no attribute 'absent'"),
        ("app:fleet", "has the type Fleet"),
        ("app:amake", "has the type function"),
        ("app:os.getpid", "returned int"),
        ("app:worker --processes 0", "at least 1"),
        ("app:worker --max-jobs 1e3", "--max-jobs: expected a whole number"),
        ("app:worker --max-memory 0G", "--max-memory: expected a size above 0"),
        ("app:worker --metrics 9464", "error: --metrics: "),
        ("app:worker --log-level loud", "invalid choice"),
    ],
)
def test_a_usage_error_is_explained_once(start, command, message):
    target, *flags = command.split()
    output = start(*flags, target=target).finish(2)
    assert output.count(message) == 1
    assert "Traceback" not in output


@pytest.mark.parametrize(
    ("text", "size"),
    [("1G", 1 << 30), ("512M", 512 << 20), ("1.5GiB", 3 << 29), ("2Gi", 2 << 30), ("64kb", 65536), (4096, 4096)],
)
def test_a_size_has_a_binary_unit_and_implies_a_supervisor(text, size):
    assert Flags.read({"max_memory": text}) == Flags(1, None, None, size)


@pytest.mark.parametrize("name", ["processes", "max_jobs", "max_memory"])
@pytest.mark.parametrize("value", ["", 0, "-1", "G", "1X", "inf", "nan", "²", "0.1", "9" * 5000, True])
def test_a_bad_value_names_its_flag(name, value):
    with pytest.raises(FlagError, match=f"--{name.replace('_', '-')}: expected"):
        Flags.read({name: value})


@both_modes
@pytest.mark.parametrize("extra", ["import absent", "def worker(): len()"])
def test_an_error_in_the_application_keeps_its_traceback(start, mode, extra):
    output = start(*mode, extra=extra).finish(1)
    assert output.count("Traceback") == 1
    assert extra in output


@both_modes
def test_a_worker_that_cannot_run_ends_the_command(start, mode):
    extra = "os.environ['FLOTA_BROKERS'] = '127.0.0.1:wrong'"
    assert "InvalidInput: FLOTA_BROKERS" in start(*mode, extra=extra).finish(1)


@pytest.mark.parametrize(
    ("setup", "flags", "expected"),
    [
        ("", [], r".* INFO flota\[\d+\]: note\n.* WARNING flota\[\d+\]: alarm\n"),
        ("", ["--log-level", "WARNING"], r".* WARNING flota\[\d+\]: alarm\n"),
        ("logging.basicConfig(format='own %(message)s')", [], "own alarm\n"),
        ("log.addHandler(logging.StreamHandler())", ["--log-level", "info"], "note\nalarm\n"),
    ],
)
def test_logging_defers_to_the_application(start, setup, flags, expected):
    extra = f"""
        import logging
        log = logging.getLogger("flota")
        {setup}
        class Talker(flota.Worker):
            def run(self):
                log.info("note")
                log.warning("alarm")
        worker = Talker(handle)
    """
    assert re.fullmatch(expected, start(*flags, extra=extra).finish())


@pytest.mark.parametrize("number", [SIGTERM, SIGINT])
@pytest.mark.parametrize("send", ["signal", "signal_group"])
def test_a_signal_lets_running_jobs_finish(start, jobs, tmp_path, number, send):
    program = start(*TWO)
    pids = children(program, 2)
    jobs.send("wait")
    pids.remove(waiting(program))
    getattr(program, send)(number)
    until(lambda: not is_running(pids[0]))
    (tmp_path / "release").touch()
    output = program.finish()
    assert "handled wait" in output
    assert not re.search("Traceback|replacing", output)


def test_a_service_manager_may_signal_every_process(start, jobs, tmp_path):
    extra = "import atexit; atexit.register(print, 'hooks finished'); atexit.register(wait_for_release)"
    program = start("--processes", "1", extra=extra)
    jobs.send("one")
    program.expect("handled one")
    os.kill(children(program, 1)[0], SIGTERM)
    waiting(program)
    program.signal(SIGTERM)
    program.expect("stopping the worker processes")
    time.sleep(0.2)
    (tmp_path / "release").touch()
    assert "hooks finished" in program.finish()


@both_modes
@pytest.mark.parametrize("extra", ["wait_for_release()", "try: wait_for_release()\nexcept BaseException: pass"])
def test_ctrl_c_during_start_up_is_clean(start, mode, extra):
    program = start(*mode, extra=extra)
    waiting(program)
    program.signal_group(SIGINT)
    assert "Traceback" not in program.finish()


def test_killed_children_are_replaced(start, jobs):
    program = start(*TWO)
    for pid in children(program, 2):
        os.kill(pid, SIGKILL)
        program.expect(f"process {pid} was killed by signal 9; replacing it")
    children(program, 4)
    jobs.send("one")
    program.expect("handled one")
    program.signal(SIGTERM)
    program.finish()


def test_poison_jobs_do_not_end_the_supervisor_but_a_signal_during_backoff_does(start, jobs):
    jobs.send("poison")
    program = start("--processes", "1")
    for deaths in range(1, 4):
        program.expect("exited with status 2; replacing it", deaths)
        jobs.send("poison")
    program.expect("exited with status 2; replacing it", 4)
    program.signal(SIGTERM)
    program.finish()


def test_a_crash_while_stopping_sets_the_status(start, jobs):
    program = start(*TWO)
    jobs.send("wait")
    pid = waiting(program)
    program.signal(SIGTERM)
    program.expect("stopping the worker processes")
    os.kill(pid, SIGKILL)
    program.finish(128 + SIGKILL)


@pytest.mark.parametrize("job", ["wait", "hold the GIL"])
def test_a_second_signal_abandons_running_jobs(start, jobs, job):
    program = start(*TWO)
    jobs.send(job)
    pids = [*children(program, 2), waiting(program)]
    program.signal(SIGINT)
    program.expect("stopping the worker processes")
    time.sleep(1.2)
    program.signal(SIGINT)
    program.finish(128 + SIGINT)
    until(lambda: not any(map(is_running, pids)))


def test_nothing_outlives_a_killed_supervisor(start, jobs):
    program = start(*TWO)
    jobs.send("hold the GIL" if sys.platform == "linux" else "wait")
    pids = [*children(program, 2), waiting(program)]
    program.signal(SIGKILL)
    until(lambda: not any(map(is_running, pids)))


@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_the_pool_of_a_handler_survives_ctrl_c(start, jobs, tmp_path, method):
    program = start("--processes", "1")
    jobs.send(method)
    waiting(program)
    program.signal_group(SIGINT)
    program.expect("stopping the worker processes")
    (tmp_path / "release").touch()
    assert f"handled {method}" in program.finish()
