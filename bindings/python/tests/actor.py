"""Runs the commands of the shared scenarios with this package. bindings/scenarios/README.md has the contract.

The first argument is `threads` for `def` handlers, blocking calls and `Worker.run`, or `asyncio` for their async forms.
Sends that nobody waits for exist only in asyncio.
"""

import asyncio
import contextlib
import ctypes
import json
import logging
import os
import shlex
import sys
import threading
import time

import flota

POLL = 0.025
mode, actor, ledger_path, connect_options = sys.argv[1:]
IS_ASYNC = {"threads": False, "asyncio": True}[mode]
ledger = os.open(ledger_path, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
fleet = flota.connect(**json.loads(connect_options))
commands = asyncio.Queue()
loop = asyncio.new_event_loop()
tasks = []
sent_tasks = {}


def line(event, **fields):
    return json.dumps({"event": event, "actor": actor} | fields)


def record(event, **fields):
    os.write(ledger, f"{line(event, **fields)}\n".encode())


class Diagnostics(logging.Handler):
    def emit(self, entry):
        level = entry.levelname.lower().removesuffix("ing")
        record("diagnostic", level=level, code=entry.code, message=entry.getMessage())


def on_loop(coroutine):
    return loop.run_until_complete(coroutine)


@contextlib.contextmanager
def recording(body):
    try:
        yield lambda stored: record("sent", body=body, id=stored.id)
    except flota.FlotaError as error:
        record("send_failed", body=body, error=type(error).__name__, code=error.code, message=str(error))


def send(topic, options, bodies, results):
    destination = fleet.topic(topic, **options)

    async def asend(body):
        with contextlib.nullcontext(id) if results == "ignore" else recording(body) as sent:
            sent(await destination.asend(body, key=body.get("key")))

    if results == "await" and not IS_ASYNC:
        for body in bodies:
            with recording(body) as sent:
                sent(destination.send(body, key=body.get("key")))
    else:
        started = [loop.create_task(asend(body)) for body in bodies]
        tasks.extend(started)
        on_loop(asyncio.wait(started) if results == "await" else asyncio.sleep(0))


def steps(job):
    """Obeys the body, and yields the seconds to sleep."""
    body = job.data if isinstance(job.data, dict) else {}
    fields = {"body": job.data, "id": job.id, "attempt": job.attempt} | (
        {"store": job.fence.store} if job.fence else {}
    )
    record("start", **fields)
    if body.get("crash"):
        submit({"do": "crash"})
        yield 3600
    if "block_until" in body:
        block(body["block_until"])
    is_recorded = False
    while "wait_until" in body and not os.path.exists(body["wait_until"]):
        yield POLL
        if job.aborted and not is_recorded:
            is_recorded = True
            record("abort", **fields, code=job.aborted.code)
    if "sleep_ms" in body:
        yield body["sleep_ms"] / 1000
    if job.aborted and not is_recorded:
        record("abort", **fields, code=job.aborted.code)
    record("end", **fields)


def handle(job):
    for seconds in steps(job):
        time.sleep(seconds)
    return job.data


async def ahandle(job):
    for seconds in steps(job):
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.sleep(seconds)
    return job.data


def run(handler, until_signal=False):
    worker = flota.Worker(handler)
    if IS_ASYNC:
        on_loop(worker.arun() if until_signal else worker.__aenter__())
    else:
        (worker.run if until_signal else worker.__enter__)()


def consume(topic, source_options, group, options, until_signal, stream=None):
    source = fleet.stream(stream, **source_options) if stream else fleet.topic(topic, **source_options)
    run(source.group(group, **options).handler(ahandle if IS_ASYNC else handle), until_signal)


def recur(topic, name, options):
    def build(tick):
        return {"name": actor, "tick_ms": round(tick.timestamp() * 1000)}

    async def abuild(tick):
        return build(tick)

    run(fleet.topic(topic).recur(name, **options).handler(abuild if IS_ASYNC else build))


def double(n: int) -> int:
    record("task_handled", n=n)
    return 2 * n


async def adouble(n: int) -> int:
    return double(n)


def declare_double(task_set):
    return task_set.task(adouble if IS_ASYNC else double, name="double")


def run_tasks(name):
    task_set = fleet.tasks(name)
    declare_double(task_set)
    run(task_set)


def send_tasks(name, numbers):
    task = declare_double(fleet.tasks(name))
    for n in numbers:
        sent_tasks[n] = on_loop(task.asend(n)) if IS_ASYNC else task.send(n)


def read_results(timeout):
    for n, sent in sent_tasks.items():
        record("task_result", n=n, result=on_loop(sent.aresult(timeout)) if IS_ASYNC else sent.result(timeout))


def health():
    report = on_loop(fleet.ahealth()) if IS_ASYNC else fleet.health()
    record("health", is_live=report.is_live, reasons=[reason.code for reason in report.reasons])


def block(until):
    """Holds the GIL all the time, as a long call into a C extension would."""
    event, path, gate = map(shlex.quote, (line("blocked"), ledger_path, until))
    script = f"echo {event} >>{path}; while [ ! -e {gate} ] && kill -0 {os.getpid()}; do sleep 0.1; done"
    ctypes.PyDLL(None).system(script.encode())


def fork(children):
    global loop
    pids = []
    for command in children:
        pids.append(os.fork())
        if pids[-1] == 0:
            # Closing the inherited loop would unregister the parent's sockets.
            ctypes.pythonapi.Py_IncRef(ctypes.py_object(loop))
            loop = asyncio.new_event_loop()
            obey(command)
            sys.exit()
    record("children_exited", statuses=[os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) for pid in pids])


def close(options):
    report = on_loop(fleet.aclose(**options)) if IS_ASYNC else fleet.close(**options)
    if tasks:
        on_loop(asyncio.wait(tasks))
    record("closed", failed=report.failed)


def crash():
    raise RuntimeError("crashed on purpose")


def exit():
    sys.exit()


def obey(command):
    globals()[command.pop("do")](**command)


def submit(command):
    loop.call_soon_threadsafe(commands.put_nowait, command)


def read_input():
    # A daemon thread must not hold the lock of sys.stdin at exit.
    with open(0, closefd=False) as lines:
        for text in lines:
            submit(json.loads(text))
    submit(None)


logging.getLogger("flota").addHandler(Diagnostics())
logging.getLogger("flota").setLevel(logging.INFO)
logging.getLogger("asyncio").disabled = True
threading.Thread(target=read_input, daemon=True).start()
while next_command := on_loop(commands.get()):
    obey(next_command)
# As in any asyncio program, a send that has failed before the exit is its task's error.
for task in tasks:
    if task.done():
        task.result()
