"""An application with keyed sends and an ordered group, which prints each send and each job as a JSON line.

Each producer is a `flota gateway` with its own keys, and a key's next send waits for the last. Each worker is a
`flota consume --post`. A key is sent as often as it can be handled, so it keeps its backlog. At the end of standard
input, the sends stop and jobs take no time. The environment tells the commands where the fleet is.

ledger.py reads the output. The pods run this file with Debian's Python.
"""

import argparse
import http.client
import http.server
import itertools
import json
import math
import subprocess
import sys
import threading
import time
import urllib.parse

TOPIC, PARTITIONS, WORKERS, PRODUCERS, KEYS_EACH = "keyed", 8, 2, 3, 12
KEYS = PRODUCERS * KEYS_EACH
JOB_SECONDS = 0.25

finishing, printing = threading.Event(), threading.Lock()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("flota", help="the command")
    parser.add_argument("backlog", type=float, help="the seconds of work that each key starts with")
    parser.add_argument("--max-age", type=float, default=math.inf, help="a job takes no time after so many seconds")
    parser.add_argument("--fail-every", type=int, default=0, help="one job in so many fails once; default: none")
    parser.add_argument("--in-flight", type=int, default=0, help="for each worker; default: that of the command")
    args = parser.parse_args()
    flota, backlog = args.flota, round(args.backlog / JOB_SECONDS)
    subprocess.run([flota, "topic", "grow", TOPIC, str(PARTITIONS)], stdout=sys.stderr, check=True)
    gateways, in_step = [start_gateway(flota) for _ in range(PRODUCERS)], threading.Barrier(KEYS)
    filled = threading.Barrier(KEYS + 1)
    senders = [
        threading.Thread(target=produce, args=(gateway, f"key-{producer}-{key}", backlog, in_step, filled))
        for producer, gateway in enumerate(gateways)
        for key in range(KEYS_EACH)
    ]
    for sender in senders:
        sender.start()
    filled.wait()

    server = Server(args.max_age, args.fail_every)
    for worker in range(WORKERS):
        order = ["--group=ledger", "--order=key", "--block-retries"]
        sizes = [f"--concurrency={KEYS}", *([f"--in-flight={args.in_flight}"] if args.in_flight else [])]
        post = f"--post=http://127.0.0.1:{server.server_port}/{worker}"
        subprocess.Popen([flota, "consume", TOPIC, *order, *sizes, post])
    threading.Thread(target=server.serve_forever).start()
    sys.stdin.read()
    finishing.set()
    for sender in senders:
        sender.join()
    emit("stopped")
    # The caller kills the process group or the pod, once it has seen every job.
    threading.Event().wait()


def start_gateway(flota: str) -> str:
    gateway = subprocess.Popen([flota, "gateway", "--listen=127.0.0.1:0", "--json"], stdout=subprocess.PIPE)
    assert gateway.stdout
    return json.loads(gateway.stdout.readline())["address"]


def produce(gateway: str, key: str, backlog: int, in_step: threading.Barrier, filled: threading.Barrier) -> None:
    connection = http.client.HTTPConnection(gateway)
    # The keys take turns, as they do later. A long run of one key would leave the other handlers idle.
    for number in range(backlog):
        send(connection, key, number)
        in_step.wait()
    filled.wait()
    begun = time.monotonic()
    for count in itertools.count(1):
        if finishing.wait(begun + count * JOB_SECONDS - time.monotonic()):
            return
        send(connection, key, backlog + count - 1)


def send(connection: http.client.HTTPConnection, key: str, number: int) -> None:
    begun = time.monotonic()
    try:
        connection.request("POST", f"/topics/{TOPIC}", f"{number} {begun}", {"Flota-Key": key})
        reply = connection.getresponse()
        body = reply.read().decode()
        error = "" if reply.status == 200 else f"{reply.status} {body}"
    except (OSError, http.client.HTTPException) as failure:
        connection.close()
        error = repr(failure)
    emit("send", key=key, number=number, begun=begun, ended=time.monotonic(), error=error)


class Server(http.server.ThreadingHTTPServer):
    request_queue_size = WORKERS * KEYS

    def __init__(self, max_age: float, fail_every: int) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self._max_age, self._fail_every, self._jobs = max_age, fail_every, itertools.count(1)

    def work(self, age: float) -> None:
        if age < self._max_age:
            finishing.wait(JOB_SECONDS)

    def fails_next(self) -> bool:
        return self._fail_every > 0 and next(self._jobs) % self._fail_every == 0 and not finishing.is_set()


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Server

    def do_POST(self) -> None:
        begun, body = time.monotonic(), self.rfile.read(int(self.headers["Content-Length"])).split()
        number, sent = int(body[0]), float(body[1])
        self.server.work(begun - sent)
        failed = self.headers["Flota-Attempt"] == "1" and self.server.fails_next()
        place = {name: urllib.parse.unquote(self.headers[f"Flota-{name}"]) for name in ("key", "broker", "partition")}
        emit("job", number=number, begun=begun, ended=time.monotonic(), failed=failed, worker=self.path[1:], **place)
        self.send_response(500 if failed else 200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, format: str, *args: object) -> None:
        """Leaves standard error to the diagnostics of Flota."""


def emit(event: str, **fields: object) -> None:
    with printing:
        print(json.dumps({"event": event, **fields}), flush=True)


if __name__ == "__main__":
    main()
