"""Runs examples/shop under load with hangs, crashes, deploys and a drain, and then audits its ledger.

Usage: python soak_shop.py [SECONDS], 900 by default. It needs redis-server and FLOTA_BIN. FLOTA_FIRST_SEED chooses the
order of jobs and faults. The last jobs take up to two further minutes.
"""

import contextlib
import importlib
import json
import os
import random
import re
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from pathlib import Path
from signal import SIGKILL, SIGTERM

from processes import get, is_running, metrics_address, python, redis_server, total
from test_shop import CALLS, ORDER, SHOP

RATE = 200
WORKER = ("-m", "flota", "shop_with_ledger:tasks", "--processes", 2, "--metrics", "127.0.0.1:0")
COUNTERS = {"flota_messages_acknowledged_total": "", "flota_task_outcomes_total": 'state="done"'}
# A count takes up to 1.5 s to reach the supervisor. The rest is for a busy machine.
REPORT_SECONDS = 2.5
# A job waits for the timeout of a hung handler or for a claim, perhaps several times.
SETTLE_SECONDS = 300
# These tasks have one attempt, so a crash makes them dead letters.
FRAGILE = {"send_cart_reminder", "expire_carts"}


class Deployment:
    """A supervisor, and the last values of its counters."""

    def __init__(self, program):
        self.program, self.address = program, metrics_address(program)
        self.counters, self.scraped_at = dict.fromkeys(COUNTERS, 0), time.time()
        self.falls, self.kills = [], {}
        program.expect("[handler_started]", 2)
        threading.Thread(target=self._scrape, daemon=True).start()

    def _scrape(self):
        while self.program.process.poll() is None:
            now, (status, text) = time.time(), get(self.address, "/metrics")
            if status == 200:
                counters = {name: total(text, name, label) for name, label in COUNTERS.items()}
                self.falls += [name for name in COUNTERS if counters[name] < self.counters[name]]
                self.counters, self.scraped_at = counters, now
            time.sleep(0.1)


class Soak:
    def __init__(self, stack, seed):
        self.stack, self.random = stack, random.Random(seed)
        self.brokers = [stack.enter_context(redis_server()) for _ in range(3)]
        self.path = Path(stack.enter_context(tempfile.TemporaryDirectory()), "ledger")
        self.path.touch()
        self.file = stack.enter_context(self.path.open())
        os.environ.update(FLOTA_BROKERS=",".join(it.address for it in self.brokers), FLOTA_NAMESPACE="soak")
        sys.path.append(str(SHOP))
        self.shop = importlib.import_module("shop")
        self.sent, self.declined = {}, set()
        self.ledger, self.deployments = [], []

    def run(self, seconds):
        self.deploy()
        end = time.monotonic() + seconds
        with ThreadPoolExecutor() as threads:
            load = threads.submit(self.load, end, random.Random(self.random.random()))
            drain = threads.submit(self.drain, seconds / 2)
            faults = []
            while (left := end - time.monotonic()) > 0:
                time.sleep(min(left, self.random.uniform(5, 12)))
                faults = faults or self.random.sample([self.hang, self.hang_until_stuck, self.crash, self.deploy], 4)
                faults.pop()()
            load.result()
            drain.result()

        deadline = time.monotonic() + SETTLE_SECONDS
        while (self.unfinished() or not self.is_idle()) and time.monotonic() < deadline:
            time.sleep(1)
        time.sleep(2 * REPORT_SECONDS)
        self.deployments[-1].program.signal(SIGTERM)
        for deployment in self.deployments:
            deployment.program.wait()

    def load(self, end, choices):
        names, due = list(CALLS), time.monotonic()
        while time.monotonic() < end:
            if choices.random() < 0.002:
                self.declined.add(self.shop.charge.send(ORDER, Decimal(5000)).id)
            name = choices.choice(names)
            self.sent[getattr(self.shop, name).send(*CALLS[name][0]).id] = name
            due += 1 / RATE
            time.sleep(max(due - time.monotonic(), 0))

    def hang(self):
        id = self.shop.check_stock.using(headers={"fault": "hang"}).send("tea").id
        self.sent[id] = "check_stock"

    def hang_until_stuck(self):
        """Deploys without `--max-jobs`, which would retire the child before its handler counts as stuck."""
        self.deploy(limits=())
        old, new = self.deployments[-2:]
        old.program.wait()
        self.hang()
        new.program.expect("a handler is stuck")

    def crash(self):
        deployment = self.deployments[-1]
        output = deployment.program.output
        gone = set(re.findall(r"retiring worker process (\d+)", output))
        working = [int(pid) for pid in re.findall(r"process (\d+) started", output) if pid not in gone]
        if pids := [pid for pid in working if pid not in deployment.kills and is_running(pid)]:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid := self.random.choice(pids), SIGKILL)
                deployment.kills[pid] = time.time()

    def deploy(self, limits=("--max-jobs", 1000)):
        path = os.pathsep.join([str(Path(__file__).resolve().parent), *sys.path])
        env = {"FLOTA_NAMESPACE": "soak", "SHOP_LEDGER": str(self.path), "PYTHONPATH": path}
        program = self.stack.enter_context(python(*WORKER, *limits, brokers=os.environ["FLOTA_BROKERS"], env=env))
        self.deployments.append(Deployment(program))
        for old in self.deployments[-2:-1]:
            old.program.signal(SIGTERM)

    def drain(self, delay):
        time.sleep(delay)
        self.flota("drain", self.brokers[-1].address, "--move")
        self.brokers.pop().signal(SIGKILL)

    def flota(self, *arguments):
        command = [os.environ["FLOTA_BIN"], *arguments, "--broker", ",".join(it.address for it in self.brokers)]
        done = subprocess.run(command, capture_output=True, text=True, timeout=SETTLE_SECONDS, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def lines(self, *events):
        while line := self.file.readline():
            while not line.endswith("\n"):
                line += self.file.readline()
            self.ledger.append(json.loads(line))
        return [line for line in self.ledger if line["event"] in events]

    def dead_letters(self):
        return list(map(json.loads, self.flota("dlq", "list", "shop", "--json").splitlines()))

    def is_idle(self):
        (group,) = map(json.loads, self.flota("groups", "shop", "--json").splitlines())
        return group["lag"] == group["pending"] == 0

    def unfinished(self):
        """Returns the jobs that have neither returned nor become a dead letter, and parcels without a tracking mail."""
        returned, dead = self.lines("returned"), {letter["id"] for letter in self.dead_letters()}
        parcels = {line["id"] for line in returned if line["task"] == "ship"}
        jobs = (self.sent.keys() | self.declined) - {line["id"] for line in returned} - dead
        return jobs | (parcels - {line["parent"] for line in returned})

    def audit(self):
        """Prints the figures, and yields each violation."""
        logs = "".join(it.program.output for it in self.deployments)
        causes = Counter(re.findall(r"retiring worker process \d+: (a handler is stuck|it has made)", logs))
        kills, returned = sum(len(it.kills) for it in self.deployments), self.lines("returned")
        dead, lost = {letter["id"] for letter in self.dead_letters()}, self.unfinished()
        print(
            f"{len(self.sent) + len(self.declined)} jobs sent, {len(lost)} lost, {len(dead)} dead letters "
            f"({len(self.declined)} declined), {len(returned) - len({line['id'] for line in returned})} repeated\n"
            f"{len(self.lines('hung'))} hangs, {kills} crashes, {len(self.deployments) - 1} deploys, 1 drain; retired: "
            f"{causes['it has made']} worn, {causes['a handler is stuck']} stuck"
        )
        if lost:
            yield f"lost jobs, such as {sorted(lost)[:5]}"
        if wrong := [id for id in dead - self.declined if id in self.sent and self.sent[id] not in FRAGILE]:
            yield f"healthy jobs are dead letters, such as {wrong[:5]}"
        if not (kills and causes["it has made"] and causes["a handler is stuck"]):
            yield "a kind of fault did not occur; run for longer"
        if ended := [it for it in re.findall(r".*\[process_(?:ended|killed)]", logs) if "by signal 9" not in it]:
            yield f"processes have failed: {ended[:5]}"
        if "[retirement_interrupted]" in logs:
            yield "a retirement has interrupted a job, although the grace period is 30 minutes"
        for deployment in self.deployments:
            yield from self.audit_counters(deployment)

    def audit_counters(self, deployment):
        pid, kills = deployment.program.pid, deployment.kills
        done, returned = ([it for it in self.lines(event) if it["supervisor"] == pid] for event in ("done", "returned"))
        # No scrape sees the last report of a killed child, or perhaps that of a supervisor's last child.
        unseen = sum(line["at"] > kills.get(line["pid"], deployment.scraped_at) - REPORT_SECONDS for line in done)
        # A child can be killed after it has reported a job, and before it has written the outcome.
        unwritten = sum(line["pid"] in kills for line in returned) - sum(line["pid"] in kills for line in done)
        low, high = len(done) - unseen, len(done) + unwritten
        counted = " and ".join(f"{value:.0f}" for value in deployment.counters.values())
        print(f"supervisor {pid}: {len(done)} done, counters {counted}, allowed {low} to {high}, {len(kills)} crashes")
        if not all(low <= value <= high for value in deployment.counters.values()):
            yield f"the counters of supervisor {pid} disagree with the ledger"
        if deployment.falls:
            yield f"counters of supervisor {pid} have fallen: {set(deployment.falls)}"
        # A crash sets the status, if the supervisor notices it only during the stop.
        if (status := deployment.program.process.returncode) not in (0, 128 + SIGKILL if kills else 0):
            yield f"supervisor {pid} exited with status {status}"


def main(seconds):
    seed = int(os.environ.get("FLOTA_FIRST_SEED", 0))
    print(f"seed {seed}", flush=True)
    with contextlib.ExitStack() as stack:
        soak, violations = Soak(stack, seed), ["the run has not finished"]
        try:
            soak.run(seconds)
            violations = list(soak.audit())
        finally:
            for deployment in soak.deployments if violations else ():
                lines = re.findall(r".* (?:WARNING|ERROR) (?!.*declined).*", deployment.program.output)
                print(f"--- supervisor {deployment.program.pid}", *lines[-40:], sep="\n")
    return "\n".join(violations) or None


if __name__ == "__main__":
    sys.exit(main(float(sys.argv[1]) if len(sys.argv) > 1 else 900))
