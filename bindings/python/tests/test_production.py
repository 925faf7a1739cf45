"""Metrics, probes and the replacement of processes, with real processes. test_supervision.py has the rare cases."""

import contextlib
import os
import re
import socket
import sys
import time
from pathlib import Path
from signal import SIGKILL, SIGSTOP, SIGTERM

import pytest
from processes import free_port, get, is_running, metrics_address, python, redis_server, total, until, write

import flota
from flota._supervision import EXIT_MARGIN

APP = """
    import concurrent.futures, ctypes, os, subprocess, threading, time
    import flota

    def say(text):
        os.write(1, f"{text} in {os.getpid()}\\n".encode())

    fleet, kept = flota.connect(), []

    def handle(job):
        say(f"began {job.data}, attempt {job.attempt},")
        if job.data == "wait":
            while not os.path.exists("release"):
                time.sleep(0.02)
        elif job.data == "grow":
            kept.append(b"x" * (150 << 20))
        elif job.data == "leave a process":
            say(f"left {subprocess.Popen(['sleep', '300']).pid}")
        elif job.data == "hang" and job.attempt == 1:
            # Python joins the threads of an executor before it exits.
            concurrent.futures.ThreadPoolExecutor().submit(threading.Event().wait).result()
        elif job.data == "hold the GIL" and job.attempt == 1:
            ctypes.PyDLL(None).system(b"sleep 300")
        say(f"finished {job.data}, attempt {job.attempt},")

    def handler(topic, **options):
        defaults = dict(concurrency=2, grace="5m", handler_timeout="5m", retry={"base": 0.1})
        return fleet.topic(topic).group("all", **defaults | options).handler(handle)

    worker = flota.Worker(handler("jobs"))
"""
# The same command, with shorter waits.
HURRIED = """
    import runpy, flota._supervision as policy
    policy.MAX_SILENCE, policy.EXIT_MARGIN = {silence}, {margin}
    runpy.run_module("flota", run_name="__main__")
"""
METRICS = ("--metrics", "127.0.0.1:0")
PAGE = Path(__file__).parents[3] / "docs/python-production.md"
both_modes = pytest.mark.parametrize("mode", [[], ["--processes", "2"]], ids=["alone", "supervised"])


@pytest.fixture
def broker():
    with redis_server() as server:
        yield server


@pytest.fixture
def fleet(broker):
    with flota.connect(broker.address) as fleet:
        yield fleet


@pytest.fixture
def jobs(fleet):
    return fleet.topic("jobs")


@pytest.fixture
def start(broker, tmp_path):
    with contextlib.ExitStack() as stack:

        def start(*flags, extra="", launcher=None):
            write(tmp_path / "app.py", APP, extra)
            command = [write(tmp_path / "launcher.py", launcher)] if launcher else ["-m", "flota"]
            return stack.enter_context(python(*command, "app:worker", *flags, brokers=broker.address, cwd=tmp_path))

        yield start


def number_after(program, text):
    program.expect(text)
    return int(re.search(re.escape(text) + r"\D*(\d+)", program.output)[1])


def probes(address):
    return get(address, "/healthz")[0], get(address, "/readyz")[0]


def acknowledged(address):
    return total(get(address, "/metrics")[1], "flota_messages_acknowledged_total")


def stop(program):
    program.signal(SIGTERM)
    return program.finish()


@both_modes
def test_a_worker_is_live_but_not_ready_while_it_loads_or_stops(start, jobs, tmp_path, mode):
    # A single process logs its address only after the import.
    address = f"127.0.0.1:{free_port()}"
    program = start(
        *mode, "--metrics", address, extra="say('loading')\nwhile not os.path.exists('go'): time.sleep(0.02)"
    )
    program.expect("loading")
    assert probes(address) == (200, 503)
    (tmp_path / "go").touch()
    until(lambda: probes(address) == (200, 200))
    jobs.send_all(["one", "two", "wait"])
    program.expect("began wait")
    until(lambda: acknowledged(address) == 2)
    program.signal(SIGTERM)
    until(lambda: probes(address) == (200, 503))
    (tmp_path / "release").touch()
    assert "finished wait, attempt 1" in program.finish()


@both_modes
def test_a_port_in_use_ends_the_command_before_it_loads_the_application(start, mode):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        output = start(*mode, "--metrics", address, extra="say('loading')").finish(2)
    assert re.search(f"--metrics: .*{address}.* in use", output)
    assert not re.search("Traceback|loading", output)


def test_the_django_command_takes_the_same_flags(broker, tmp_path):
    pytest.importorskip("django.tasks")
    env = {"DJANGO_SETTINGS_MODULE": "store.settings", "STORE_DATABASE": str(tmp_path / "unused")}
    options = {"brokers": broker.address, "cwd": Path(__file__).parent / "django_project", "env": env}
    with python("manage.py", "flota_worker", *METRICS, "--max-jobs", 1, "--max-memory", "1G", **options) as program:
        address = metrics_address(program)
        with python("manage.py", "flota_worker", "--metrics", address, **options) as second:
            assert second.finish(1).startswith("CommandError: --metrics: ")
        send = "from store.tasks import echo; echo.enqueue()"
        with python("manage.py", "shell", "--command", send, **options) as sender:
            sender.finish()
        program.expect("--max-jobs is 1; its running jobs have at most 3600 s")
        until(lambda: acknowledged(address) == 1)
        stop(program)


def test_max_jobs_replaces_children_and_the_counters_include_their_last_jobs(start, jobs):
    program = start("--max-jobs", 20, *METRICS)
    address, sent, seen = metrics_address(program), 0, [0]
    while program.output.count("--max-jobs is 20") < 2:
        assert sent < 9000, program.output
        jobs.send(sent := sent + 1)
        seen.append(acknowledged(address))
        time.sleep(0.01)
    until(lambda: acknowledged(address) == sent, lambda: f"{acknowledged(address)} of {sent}")
    assert seen == sorted(seen)
    output = stop(program)
    assert output.count("began") == output.count("attempt 1,") / 2 == sent
    assert not re.search(r"\[(process_ended|process_killed|retirement_interrupted)]", output)


def test_max_memory_replaces_a_child_that_has_grown(start, jobs):
    program = start("--max-memory", "140M")
    jobs.send("grow")
    pid = number_after(program, "finished grow, attempt 1,")
    program.expect(f"retiring worker process {pid}: it uses ")
    until(lambda: not is_running(pid))
    jobs.send("one")
    assert number_after(program, "finished one, attempt 1,") != pid
    assert stop(program).count("--max-memory is 140.0 MiB") == 1


def test_a_limit_below_the_size_of_the_program_is_reported_and_retires_only_after_a_job(start, jobs):
    program = start("--max-memory", "1M")
    program.expect("[memory_limit_low]")
    jobs.send("one")
    program.expect("[process_started]", 2)
    output = stop(program)
    assert output.index("finished one") < output.index("[process_retiring]")
    assert output.count("[memory_limit_low]") == output.count("[process_retiring]") == 1


def test_a_hung_handler_retires_its_process_and_only_its_job_uses_an_attempt(start, fleet, tmp_path):
    extra = "worker = flota.Worker(handler('quick', handler_timeout=0.5), handler('slow', grace=1))"
    program = start("--processes", 1, extra=extra)
    fleet.topic("slow").send("wait")
    program.expect("began wait")
    fleet.topic("quick").send("hang")
    pid = number_after(program, "began hang, attempt 1,")
    program.expect(f"retiring worker process {pid}: a handler is stuck")
    # The grace period of the hung handler is 5 minutes, and the process does not wait for it.
    assert number_after(program, "finished hang, attempt 2,") != pid
    program.expect("began wait, attempt 1,", 2)
    (tmp_path / "release").touch()
    assert not re.search(r"\[(process_ended|process_killed)]", stop(program))


def test_a_child_whose_gil_is_held_is_replaced_and_then_killed(start, jobs):
    extra = "worker = flota.Worker(handler('jobs', handler_timeout=0.5, grace=0.5, claim_after=2, claim_period=0.5))"
    # A child reports a grace period of at least 10 s.
    program = start("--processes", 1, *METRICS, extra=extra, launcher=HURRIED.format(silence=90, margin=-9))
    jobs.send("hold the GIL")
    pid = number_after(program, "began hold the GIL, attempt 1,")
    assert get(metrics_address(program), "/healthz")[0] == 200
    program.expect(f"retiring worker process {pid}: a handler is stuck")
    program.expect(f"killing worker process {pid}: it has not exited")
    program.expect("finished hold the GIL, attempt 2,")
    assert "replacing it in" not in program.output


def test_a_stopped_child_is_killed_and_counts_as_a_crash(start, jobs):
    program = start("--processes", 1, launcher=HURRIED.format(silence=3, margin=90))
    program.expect("[process_started]")
    pid = int(re.search(r"process (\d+) started", program.output)[1])
    os.kill(pid, SIGSTOP)
    program.expect(f"killing worker process {pid}: it has reported nothing for 3 s")
    program.expect(f"process {pid} was killed by signal 9; replacing it in 0.1 s")
    jobs.send("one")
    program.expect("finished one")


def test_a_slow_start_is_reported(start):
    program = start("--processes", 1, extra="time.sleep(300)", launcher=HURRIED.format(silence=0.2, margin=90))
    program.expect("has not loaded the application within 0.2 s")


def test_a_stop_lets_the_jobs_of_a_retiring_child_finish_even_if_it_signals_every_process(start, jobs, tmp_path):
    program = start("--max-jobs", 1)
    jobs.send("wait")
    pid = number_after(program, "began wait, attempt 1,")
    jobs.send("one")
    program.expect("stopping once running handlers end")
    time.sleep(1.2)
    program.signal(SIGTERM)
    os.kill(pid, SIGTERM)
    program.expect("stopping the worker processes")
    time.sleep(0.3)
    (tmp_path / "release").touch()
    assert f"finished wait, attempt 1, in {pid}" in program.finish()


# The supervisor must learn of an interruption even if the child does not log it.
QUIET = "import logging; logging.disable(logging.WARNING); "


def test_a_limit_that_interrupts_a_healthy_job_is_an_error(start, jobs):
    program = start("--max-jobs", 1, extra=QUIET + "worker = flota.Worker(handler('jobs', grace=0.1))")
    jobs.send("wait")
    pid = number_after(program, "began wait, attempt 1,")
    jobs.send("one")
    program.expect(f"--max-jobs has interrupted a job of worker process {pid}")
    assert re.search(r"ERROR .* raise the option grace .*\[retirement_interrupted]", program.output)
    program.expect("began wait, attempt 1,", 2)


@pytest.mark.skipif(sys.platform != "linux", reason="needs prctl")
def test_the_first_process_of_a_container_reaps_what_children_leave_behind(start, jobs):
    launcher = """
        import ctypes, runpy, flota._supervisor as supervisor
        PR_SET_CHILD_SUBREAPER = 36
        supervisor._ADOPTS_ORPHANS = ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) == 0
        runpy.run_module("flota", run_name="__main__")
    """
    program = start("--processes", 1, launcher=launcher)
    jobs.send("leave a process")
    orphan, pid = number_after(program, "left"), number_after(program, "finished leave a process, attempt 1,")
    os.kill(pid, SIGKILL)
    program.expect(f"process {pid} was killed by signal 9")
    until(lambda: not Path(f"/proc/{orphan}").exists())


def test_the_manifest_of_the_guide_probes_its_command_and_waits_for_its_jobs(broker, fleet, tmp_path):
    """deploy/tests/test_chart.py gives the manifest to an API server."""
    page = PAGE.read_text()
    (manifest,) = re.findall(r"```yaml\n(.*?)```", page, re.DOTALL)
    (tmp_path / "shop.py").write_text(re.search(r"```python\n(.*?)```", page, re.DOTALL)[1])
    interpreter, *command = (word.strip('" ') for word in re.search(r"command: \[(.*)]", manifest)[1].split(","))
    name, port = re.search(r"name: (\w+), containerPort: (\d+)", manifest).groups()
    paths = dict(re.findall(rf"(\w+)Probe:\n +httpGet: {{path: (\S+), port: {name}}}", manifest))
    assert (interpreter, len(paths)) == ("python", manifest.count("Probe:"))
    command[command.index(f"--metrics=0.0.0.0:{port}")] = "--metrics=127.0.0.1:0"

    # The log of a retirement gives the grace period.
    with python(*command, "--max-jobs=1", brokers=broker.address, cwd=tmp_path) as program:
        address = metrics_address(program)
        until(lambda: all(get(address, path)[0] == 200 for path in paths.values()))
        fleet.tasks("shop")["resize"].send(name="mug.png")
        grace = number_after(program, "its running jobs have")
        assert int(re.search(r"terminationGracePeriodSeconds: (\d+)", manifest)[1]) >= grace + EXIT_MARGIN > EXIT_MARGIN
        broker.signal(SIGKILL)
        until(lambda: get(address, paths["readiness"])[0] == 503)
        assert get(address, paths["liveness"])[0] == 200


def test_a_stuck_job_of_a_worn_child_does_not_count_as_interrupted(start, jobs):
    program = start("--max-jobs", 1, extra="worker = flota.Worker(handler('jobs', handler_timeout=2))")
    jobs.send("hang")
    program.expect("began hang, attempt 1,")
    jobs.send("one")
    program.expect("finished hang, attempt 2,")
    assert "[retirement_interrupted]" not in stop(program)
