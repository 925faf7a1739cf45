"""A producer and consumers in a real pod, with a ledger in the test's process that asks no broker."""

import collections
import contextlib
import json
import re
import subprocess
import textwrap
import threading

import support
from pods import ON_NODE, REPOSITORY

BACKLOG_BODY_BYTES = 900
SECURITY = {
    "runAsNonRoot": True,
    "allowPrivilegeEscalation": False,
    "capabilities": {"drop": ["ALL"]},
    "seccompProfile": {"type": "RuntimeDefault"},
}


class Load:
    """Creates a pod as the release's notes describe. Each body starts with a unique name, which the ledger records."""

    def __init__(self, test, send_flags=(), env=None, tag="current", pod="load", release="flota"):
        """`env` changes the variables of the notes, and None as a value removes one."""
        self._test, self._send_flags, self._pod = test, send_flags, pod
        self._backlog, self._consumers = [], []
        self._producer, self._written, self._stopping = None, 0, threading.Event()
        test.kubectl("create", "-f-", stdin=json.dumps(self._manifest(env or {}, tag, release)))
        test.wait_for_pod(pod)

    def flota(self, *args, **options):
        return self._test.kubectl("exec", "--stdin", self._pod, "--", "flota", *args, **options)

    def start_program(self, *args: object) -> support.Process:
        """Starts a program in the pod, with a pipe as its standard input."""
        command = ("kubectl", "--namespace", self._test.namespace, "exec", "--stdin", self._pod, "--", *args)
        process = self._test.start(*ON_NODE, *command, stdin=subprocess.PIPE)
        self._test.addCleanup(process.popen.stdin.close)
        return process

    def start(self):
        """Sends 20 messages a second to the topic `live`, which two consumers read."""
        self.consume("live")
        self.consume("live")
        self._producer = self._start("send", "live", "--print-ids", "--json", *self._send_flags)
        threading.Thread(target=self._feed, daemon=True).start()
        self._test.addCleanup(self._stopping.set)
        self.wait_for_traffic()
        return self

    def add_backlog(self, count, *flags):
        """Stores messages in the topic `backlog`. Each takes about 1.1 kB of a broker's memory."""
        names = [f"backlog-{len(self._backlog) + number}" for number in range(count)]
        lines = "".join(f"{name} ".ljust(BACKLOG_BODY_BYTES, "x") + "\n" for name in names)
        self.flota("send", "backlog", *self._send_flags, *flags, stdin=lines)
        self._backlog += names

    def consume(self, topic, *flags):
        self._consumers.append(self._start("consume", topic, "--group=ledger", *flags))
        return self._consumers[-1]

    def confirmed(self):
        """Returns the names of the messages whose send succeeded."""
        receipts = support.json_lines(self._producer.stdout()) if self._producer else []
        return {*self._backlog, *(f"live-{receipt['line']}" for receipt in receipts if "id" in receipt)}

    def received(self):
        """Counts the deliveries of each name."""
        lines = (line for consumer in self._consumers for line in consumer.stdout().split("\n")[:-1])
        return collections.Counter(line.partition(" ")[0] for line in lines)

    def wait_for_traffic(self):
        """Waits for the delivery of a message that is sent after this call."""
        name = f"live-{self._written + 20}"
        self._wait(lambda: {name} - self.received().keys())

    def verify(self, failed_sends=False):
        """Stops the producer, and waits for every confirmed message. Returns the number of duplicate deliveries."""
        if self._producer:
            self.wait_for_traffic()
            self._stopping.set()
            self._producer.wait(300)
        confirmed = self.confirmed()
        sent = {*self._backlog, *(f"live-{number + 1}" for number in range(self._written))}
        if not failed_sends:
            self._test.assertEqual(len(confirmed), len(sent), self._errors())
        if self._backlog:
            self.consume("backlog")
        self._wait(lambda: confirmed - self.received().keys())
        received = self.received()
        self._test.assertFalse(received.keys() - sent, "these messages were never sent")
        duplicates = received.total() - len(received)
        self._test.report(f"{len(sent)} sent, {len(confirmed)} confirmed, none lost, {duplicates} duplicates")
        return duplicates

    def _wait(self, missing):
        try:
            self._test.wait_for(lambda: not missing(), "messages are missing", 300)
        except AssertionError as error:
            error.add_note(f"{len(missing())} are missing, such as {sorted(missing())[:10]}\n{self._errors()}")
            raise

    def _errors(self):
        return "\n".join(process.stderr()[-3000:] for process in (self._producer, *self._consumers) if process)

    def _start(self, *args):
        return self.start_program("flota", *args)

    def _feed(self):
        with contextlib.suppress(BrokenPipeError), self._producer.popen.stdin as lines:
            while not self._stopping.wait(0.05):
                self._written += 1
                lines.write(b"live-%d\n" % self._written)
                lines.flush()

    def _manifest(self, env, tag, release):
        template = re.search(r"^  metadata:\n(  .*\n)+", self._test.helm("get", "notes", release), re.MULTILINE)[0]
        text = "apiVersion: v1\nkind: Pod\n" + textwrap.dedent(template)
        pod = json.loads(self._test.kubectl("label", "--local", "-f-", "--output=json", "app=load", stdin=text))
        pod["metadata"]["name"] = self._pod
        (container,) = pod["spec"]["containers"]
        variables = {entry["name"]: entry["value"] for entry in container["env"]} | env
        container["env"] = [{"name": name, "value": value} for name, value in variables.items() if value is not None]
        container |= {"image": f"{REPOSITORY}:{tag}", "command": ["sleep", "infinity"], "securityContext": SECURITY}
        return pod
