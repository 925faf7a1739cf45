"""Uses the package under real web servers, multiprocessing and gevent, and through Ctrl-C and abrupt exits."""

import contextlib
import http.client
import importlib.util
import re
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from signal import SIGINT, SIGSTOP, SIGTERM

import pytest
from processes import PATIENCE, python, redis_server, until, write

import flota

PRELUDE = """
    import asyncio, atexit, ctypes, multiprocessing, os, signal, sys, threading, time
    import flota

    fleet = flota.connect()
    jobs = fleet.topic("jobs")
    group = jobs.group("all", track="5m", grace="5m", handler_timeout="5m")

    def say(line):
        os.write(1, f"{line}\\n".encode())

    def send(data=0):
        stored = jobs.send(data)
        say(f"stored {stored.id}")
        return stored.id

    def wait_for(name):
        say(f"waiting for {name}")
        while not os.path.exists(name):
            time.sleep(0.02)
"""
PATCH = "import gevent.monkey; gevent.monkey.patch_all()"
COUNT_HUBS = "import gc; say(f'hubs: {sum(isinstance(it, gevent.hub.Hub) for it in gc.get_objects())}')"
start_methods = pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
patch_orders = pytest.mark.parametrize(
    "prelude",
    [(PATCH, PRELUDE), (PRELUDE, PATCH), (PRELUDE, "send()", PATCH)],
    ids=["patched first", "patched after import", "patched after use"],
)


def needs(module):
    return pytest.mark.skipif(not importlib.util.find_spec(module), reason=f"{module} is not installed")


@pytest.fixture
def broker():
    with redis_server() as server:
        yield server


@pytest.fixture
def start(broker, tmp_path):
    with contextlib.ExitStack() as stack:

        def start(*sources, command="app.py", **options):
            write(tmp_path / "app.py", *sources)
            return stack.enter_context(python(*command.split(), brokers=broker.address, cwd=tmp_path, **options))

        yield start


@pytest.fixture
def listener():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener


def get(listener):
    with contextlib.closing(http.client.HTTPConnection(*listener.getsockname(), timeout=PATIENCE)) as connection:
        connection.request("GET", "/")
        return connection.getresponse().status


def check_stored(broker, output, at_least):
    """Every id that the program has reported is distinct, and reaches a consumer."""
    assert not re.search("Traceback|panicked|Fatal", output), output
    ids = re.findall(r"stored ([\da-f-]{36})", output)
    assert len(set(ids)) == len(ids) >= at_least, output
    missing = set(ids)
    with flota.connect(broker.address) as fleet:
        handler = fleet.topic("jobs").group("audit").handler(lambda job: missing.discard(str(job.id)))
        with flota.Worker(handler):
            until(lambda: not missing, lambda: f"lost {missing}")


@needs("gunicorn")
@pytest.mark.parametrize(
    "flags",
    [
        "--preload",
        "--preload --threads 4",
        pytest.param("--worker-class gevent", marks=needs("gevent")),
        pytest.param("--worker-class gevent --preload", marks=needs("gevent")),
    ],
)
def test_gunicorn(start, broker, listener, flags):
    source = """
        send()

        def app(environ, respond):
            send()
            say(f"served by {os.getpid()}")
            respond("204 No Content", [])
            return []
    """
    command = f"-m gunicorn app:app --bind fd://{listener.fileno()} --workers 2 --no-control-socket {flags}"
    server = start(PRELUDE, source, command=command, pass_fds=[listener.fileno()])

    def both_have_served():
        with ThreadPoolExecutor(8) as pool:
            assert set(pool.map(get, [listener] * 40)) == {204}, server.output
        return len(set(re.findall(r"served by \d+", server.output))) == 2

    until(both_have_served)
    server.signal(SIGTERM)
    output = server.finish()
    assert "SIGKILL" not in output
    check_stored(broker, output, 41)


@needs("uvicorn")
@needs("fastapi")
def test_uvicorn_workers_finish_their_jobs_at_shutdown(start, listener):
    source = """
        import contextlib, fastapi

        stopping = asyncio.Event()

        @group.handler
        async def handle(job):
            say("job began")
            await stopping.wait()
            await asyncio.sleep(0.1)
            await fleet.topic("receipts").asend(0)
            say("job ended")

        @contextlib.asynccontextmanager
        async def lifespan(app):
            async with fleet, flota.Worker(handle):
                yield
                stopping.set()

        app = fastapi.FastAPI(lifespan=lifespan)

        @app.get("/")
        async def order():
            await jobs.asend(0)
            await asyncio.to_thread(send)
    """
    command = f"-m uvicorn app:app --fd {listener.fileno()} --workers 2 --timeout-worker-healthcheck {PATIENCE}"
    server = start(PRELUDE, source, command=command, pass_fds=[listener.fileno()])
    server.expect("Application startup complete", 2)
    assert [get(listener) for _ in range(10)] == [200] * 10
    server.expect("job began", 20)
    server.signal(SIGTERM)
    output = server.finish()
    assert output.count("job ended") == 20
    assert output.count("Application shutdown complete") == 2
    assert "Traceback" not in output


@start_methods
def test_the_processes_of_a_pool_send(start, broker, method):
    source = f"""
        if __name__ == "__main__":
            send()
            with multiprocessing.get_context("{method}").Pool(2) as pool:
                pool.map(send, range(40))
            send()
    """
    check_stored(broker, start(PRELUDE, source).finish(), 42)


def test_results_and_errors_cross_process_boundaries(start):
    source = """
        import pickle

        stored = jobs.send(0)
        assert pickle.loads(pickle.dumps(stored)) == stored
        fleet.close()
        for attempt in [send, lambda: jobs.send_all([0]), lambda: fleet.topic("")]:
            try:
                attempt()
            except flota.FlotaError as error:
                copy = pickle.loads(pickle.dumps(error))
                assert (type(copy), copy.code, str(copy)) == (type(error), error.code, str(error))
                say("copied")
    """
    assert start(PRELUDE, source).finish().count("copied") == 3


def test_forks_during_traffic(start, broker):
    source = """
        done = threading.Event()
        noise = fleet.topic("noise")
        parent = os.getpid()

        @noise.group("all").handler
        def handle(job):
            assert os.getpid() == parent

        def traffic():
            while not done.is_set():
                noise.send(0)

        threads = [threading.Thread(target=traffic) for _ in range(2)]
        with flota.Worker(handle):
            for thread in threads:
                thread.start()
            for _ in range(20):
                if (pid := os.fork()) == 0:
                    send()
                    asyncio.run(jobs.asend(0))
                    sys.exit()  # Leaves the inherited worker, and runs the exit hooks.
                assert os.waitpid(pid, 0)[1] == 0
                send()
            done.set()
            for thread in threads:
                thread.join()
    """
    check_stored(broker, start(PRELUDE, source).finish(), 40)


@start_methods
def test_a_handler_uses_and_terminates_a_pool(start, method):
    source = f"""
        def block():
            open(str(os.getpid()), "w").close()
            sum(range(10**15))  # This runs no Python signal handler.

        def receipt():
            fleet.topic("receipts").send(0)
            return os.getpid()

        @group.handler
        def handle(job):
            with multiprocessing.get_context("{method}").Pool(1) as pool:
                pid = pool.apply(receipt)
                pool.apply_async(block)
                wait_for(str(pid))
            say("job ended")
            if job.data == 0:
                send(1)  # The SIGTERM for the pool must not have stopped this worker.

        if __name__ == "__main__":
            send()
            flota.Worker(handle).run()
    """
    program = start(PRELUDE, source)
    program.expect("job ended", 2)
    program.signal(SIGTERM)
    assert "Traceback" not in program.finish()


def test_a_forked_child_cannot_end_the_job_of_its_parent(start):
    source = """
        @group.handler
        def handle(job):
            if (pid := os.fork()) == 0:
                try:
                    job._call._succeed(None)
                except flota._native.Refused:
                    os._exit(0)
                os._exit(1)
            say(f"child status {os.waitpid(pid, 0)[1]}")
            worker.stop()

        send()
        worker = flota.Worker(handle)
        worker.run()
    """
    assert "child status 0" in start(PRELUDE, source).finish()


def test_a_handler_terminates_a_process_that_it_has_just_forked(start):
    source = """
        @group.handler
        def handle(job):
            for _ in range(10):
                child = multiprocessing.get_context("fork").Process(target=time.sleep, args=[300])
                child.start()
                child.terminate()
                child.join()
            worker.stop()

        send()
        worker = flota.Worker(handle)
        worker.run()
    """
    start(PRELUDE, source).finish()


@needs("gevent")
@patch_orders
def test_greenlets_send(start, broker, prelude):
    source = """
        greenlets = [gevent.spawn(send) for _ in range(500)]
        gevent.joinall([*greenlets, gevent.spawn(jobs.send_all, range(100))], raise_error=True)
    """
    check_stored(broker, start(*prelude, source).finish(), 500)


@needs("gevent")
@patch_orders
def test_other_greenlets_run_during_a_send(start, broker, prelude):
    source = f"""
        send()
        os.kill({broker.pid}, signal.SIGSTOP)
        with gevent.Timeout(0.1, False):
            send()
        gevent.spawn_later(0.1, os.kill, {broker.pid}, signal.SIGCONT)
        send()
    """
    check_stored(broker, start(*prelude, source).finish(), 2)


@needs("gevent")
@patch_orders
@pytest.mark.parametrize(
    "run",
    [
        "with worker: use()",
        "gevent.spawn(use).link(lambda _: os.kill(os.getpid(), signal.SIGTERM)); worker.run()",
    ],
    ids=["with", "run"],
)
def test_def_handlers_work_under_gevent(start, prelude, run):
    source = """
        together = threading.Barrier(4)
        doubles = fleet.service("doubles")

        @group.handler
        def handle(job):
            if job.data:
                together.wait()
                return doubles.call(job.data)

        worker = flota.Worker(handle, doubles.handler(lambda request: 2 * request.data))

        def use():
            ids = [send(n) for n in (1, 2, 3, 4)]
            say([group.wait(id).result for id in ids])
    """
    output = start(*prelude, source, run).finish()
    assert "[2, 4, 6, 8]" in output
    assert "Traceback" not in output


@needs("gevent")
@patch_orders
def test_only_the_thread_of_the_application_uses_gevent(start, prelude):
    """Two threads that load gevent's hub at the same time can both hang."""
    source = f"""
        main = threading.get_native_id()
        gevent.monkey.get_original("time", "sleep")(1.5)  # The client's thread wakes once a second.
        with flota.Worker(group.handler(lambda job: threading.get_native_id())):
            say(f"handled here: {{group.wait(send()).result == main}}")
        fleet.close()
        {COUNT_HUBS}
    """
    output = start(*prelude, source).finish()
    assert "handled here: True" in output
    assert "hubs: 1" in output


@needs("gevent")
def test_a_running_worker_keeps_native_threads_after_the_patches_of_gevent(start):
    source = f"""
        sleep = time.sleep
        with flota.Worker(group.handler(lambda job: sleep(0.2) or job.data)):
            group.wait(send())
            {PATCH}
            say([group.wait(id).result for id in [send(n) for n in (1, 2, 3, 4)]])
            {COUNT_HUBS}
    """
    output = start(PRELUDE, source).finish()
    assert "[1, 2, 3, 4]" in output
    assert "hubs: 1" in output
    # `threading` prints a KeyError for any thread that starts before the patches and ends after them.
    assert set(re.findall(r"^(\w+(?:Error|Exit)):", output, re.MULTILINE)) <= {"KeyError"}, output
    assert "flota/_" not in output


@needs("gevent")
@patch_orders
def test_async_handlers_fail_clearly_under_gevent(start, prelude):
    source = """
        @group.handler
        async def handle(job):
            pass

        flota.Worker(handle).run()
    """
    assert re.search(r"^flota\..*gevent", start(*prelude, source).finish(1), re.MULTILINE)


@needs("gevent")
@pytest.mark.parametrize("module", ["thread", "select"])
def test_gevent_may_leave_a_module_unpatched(start, module):
    source = """
        with flota.Worker(group.handler(lambda job: "handled")):
            say(group.wait(send()).result)
    """
    assert "handled" in start(PATCH.replace("()", f"({module}=False)"), PRELUDE, source).finish()


@needs("gevent")
def test_a_fork_under_gevent(start, broker):
    source = """
        send()
        pid = os.fork()
        gevent.joinall([gevent.spawn(send) for _ in range(20)], raise_error=True)
        if pid:
            assert os.waitpid(pid, 0)[1] == 0
        else:
            time.sleep(1.5)  # Lets the greenlet of the inherited client wake up.
    """
    check_stored(broker, start(PATCH, PRELUDE, source).finish(), 41)


BUSY_WORKER = """
    began = threading.Event()

    @group.handler
    def handle(job):
        began.set()
        time.sleep(300)

    worker = flota.Worker(handle).__enter__()
    send()
    began.wait()
"""
FREEZE = "os.kill(broker, signal.SIGSTOP)"
WAITS = {
    "send": (FREEZE, "send()"),
    "send_all": (FREEZE, "jobs.send_all(range(5000))"),
    "asend": (FREEZE, "asyncio.run(jobs.asend(0))"),
    "ready": (FREEZE, "fleet.ready()"),
    "subscribe": (f"send(); {FREEZE}", "fleet.broadcast('news').subscribe()"),
    "call": ("", "fleet.service('absent').call(0, timeout='5m')"),
    "wait": ("id = send()", "group.wait(id, timeout='5m')"),
    "listener": ("listener = fleet.broadcast('news').subscribe()", "next(iter(listener))"),
    "close": (BUSY_WORKER, "fleet.close(grace='5m')"),
    "leaving a worker": (BUSY_WORKER, "worker.__exit__(None, None, None)"),
}


@pytest.mark.parametrize("patch", ["", pytest.param(PATCH, marks=needs("gevent"))], ids=["threads", "gevent"])
@pytest.mark.parametrize("name", WAITS)
def test_ctrl_c_interrupts(start, broker, name, patch):
    setup, wait = WAITS[name]
    source = f"""
        signal.signal(signal.SIGINT, signal.default_int_handler)
        try:
            say("blocking")
            {wait}
        except KeyboardInterrupt:
            os._exit(42)
    """
    program = start(patch, PRELUDE, f"broker = {broker.pid}", setup, source)
    program.expect("blocking")
    time.sleep(0.2)
    program.signal(SIGINT)
    program.finish(42)


def test_ctrl_c_interrupts_the_exit_hook(start, broker):
    source = """
        async def main():
            task = asyncio.ensure_future(jobs.asend(0))
            await asyncio.sleep(0.1)

        signal.signal(signal.SIGINT, signal.default_int_handler)
        asyncio.run(main())
        atexit.register(say, "exiting")
    """
    broker.signal(SIGSTOP)
    program = start(PRELUDE, source)
    program.expect("exiting")
    time.sleep(0.2)
    program.signal(SIGINT)
    assert "unfinished sends may be lost" in program.finish(128 + SIGINT)


@pytest.mark.parametrize(("ending", "status"), [("", 0), ("sys.exit(3)", 3)])
def test_exit_while_daemon_threads_send(start, broker, ending, status):
    source = """
        sent = threading.Semaphore(0)

        def traffic():
            while True:
                try:
                    send()
                except flota.NotSent:
                    pass
                sent.release()

        for _ in range(4):
            threading.Thread(target=traffic, daemon=True).start()
        for _ in range(100):
            sent.acquire()
    """
    check_stored(broker, start(PRELUDE, source, ending).finish(status), 100)


HOOK = "import atexit; atexit.register(lambda: send())"


@pytest.mark.parametrize(
    ("sources", "count"),
    [
        pytest.param((HOOK, PRELUDE, "send()"), 2, id="hook before import"),
        pytest.param((PRELUDE, HOOK, "send()"), 2, id="hook before use"),
        pytest.param((PRELUDE, "send()", HOOK), 2, id="hook after use"),
        pytest.param((PRELUDE, HOOK), 1, id="first use in a hook"),
        pytest.param((PRELUDE, "threading.Timer(0.2, send).start()"), 1, id="thread outlives main"),
    ],
)
def test_sends_during_exit_are_stored(start, broker, sources, count):
    check_stored(broker, start(*sources).finish(), count)
