#!/usr/bin/env python3
"""Builds deploy/Dockerfile with buildah and runs the image. Needs root, buildah, debootstrap and iproute2.

No registry is needed: the base is Debian with its redis-server, and flota is the prebuilt FLOTA_BIN. The base takes
minutes to create, and is kept in the folder FLOTA_IMAGE_CACHE. The containers run in network namespaces of their own.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from brokers import children, run
from support import FLOTA, ROOT, TestCase, json_lines, redis, wait_for

CACHE = Path(os.environ.get("FLOTA_IMAGE_CACHE", ROOT / "target/image-base")).resolve()
IMAGE = "localhost/flota-broker"
FIRST, SECOND = "10.99.0.1", "10.99.0.2"
# Does what a container runtime does with a read-only root. `buildah run` cannot make the entrypoint PID 1.
RUNTIME = """
    root=$1 data=$2 user=$3 directory=$4; shift 4
    mount --bind "$root" "$root"; mount -o remount,bind,ro "$root"
    mount -t proc proc "$root/proc"; mount --rbind /dev "$root/dev"
    mount -t tmpfs tmpfs "$root/tmp"; mount --bind "$data" "$root/data"
    exec chroot --userspec="$user" --groups= "$root" env -i -C "$directory" "$@"
"""


def checked(*args):
    return subprocess.run([str(arg) for arg in args], check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def create_base():
    if not (CACHE / "rootfs").exists():
        partial = CACHE / "partial"
        shutil.rmtree(partial, ignore_errors=True)
        CACHE.mkdir(parents=True, exist_ok=True)
        checked("debootstrap", "--variant=minbase", "--include=redis-server,ca-certificates", "bookworm", partial)
        partial.rename(CACHE / "rootfs")


class Image(TestCase):
    @classmethod
    def setUpClass(cls):
        store = Path(cls.enterClassContext(tempfile.TemporaryDirectory(prefix="flota-image-")))
        cls.buildah = ("buildah", "--root", store / "root", "--runroot", store / "run", "--storage-driver", "vfs")
        base = checked(*cls.buildah, "from", "scratch")
        checked(*cls.buildah, "add", "--quiet", base, CACHE / "rootfs", "/")
        checked(*cls.buildah, "config", "--env", "PATH=/usr/local/bin:/usr/sbin:/usr/bin", base)
        checked(*cls.buildah, "commit", "--quiet", "--rm", base, "localhost/base")

        (store / "binary").mkdir()
        shutil.copy(FLOTA, store / "binary/flota")
        # The OCI format has no HEALTHCHECK.
        build = ("build", "--format=docker", "--isolation=chroot", "--pull-never", "--build-arg=BASE=localhost/base")
        files = (f"--build-context=binary={store / 'binary'}", f"--file={ROOT / 'deploy/Dockerfile'}", ROOT)
        checked(*cls.buildah, *build, f"--tag={IMAGE}", *files)
        cls.config = json.loads(checked(*cls.buildah, "inspect", "--type=image", IMAGE))["Docker"]["config"]
        cls.container = checked(*cls.buildah, "from", "--pull-never", IMAGE)
        cls.root = checked(*cls.buildah, "mount", cls.container)

    def run_in_image(self, *command, variables=()):
        options = ("run", "--isolation=chroot", *(f"--env={variable}" for variable in variables))
        return run(*self.buildah, *options, self.container, "--", *self.config["Entrypoint"], *command, env={})

    def start_container(self, variables, network=()):
        """Starts the image's entrypoint with a new volume. Returns the process and the id of PID 1."""
        volume = tempfile.mkdtemp(dir=self.folder)
        checked("cp", "--archive", f"{self.root}/data/.", volume)
        unshare = ("unshare", "--pid", "--mount", "--fork", "--kill-child", "sh", "-ec", RUNTIME, "runtime")
        settings = (self.root, volume, self.config["User"], self.config["WorkingDir"])
        process = self.start(*network, *unshare, *settings, *self.config["Env"], *variables, *self.config["Entrypoint"])
        (init,) = wait_for(lambda: children(process.popen.pid), process.stderr).values()
        wait_for(lambda: self.is_healthy(init, variables), lambda: process.stdout() + process.stderr())
        return process, init

    def is_healthy(self, init, variables):
        user, group = self.config["User"].split(":")
        enter = ("nsenter", f"--target={init}", "--mount", "--pid", "--net", "--root", "-S", user, "-G", group)
        check = ("env", "-i", *self.config["Env"], *variables, *self.config["Healthcheck"]["Test"][1:])
        return run(*enter, *check, env={}).returncode == 0

    def connect_second_network(self):
        """Joins a new network namespace to this one with a veth pair. Returns the command that enters it."""
        holder = self.start("unshare", "--net", "sh", "-c", "echo ready; exec sleep 3600")
        wait_for(holder.stdout, holder.stderr)
        enter = ("nsenter", f"--target={holder.popen.pid}", "--net")
        checked("ip", "link", "add", "eth0", "type", "veth", "peer", "name", "eth0", "netns", holder.popen.pid)
        for prefix, address in (((), FIRST), (enter, SECOND)):
            for command in (f"address add {address}/24 dev eth0", "link set eth0 up", "link set lo up"):
                checked(*prefix, "ip", *command.split())
            checked(*prefix, "ip", "route", "add", "default", "dev", "eth0")
        return enter

    def test_metadata(self):
        self.assertEqual((self.config["User"], self.config["StopSignal"]), ("999:999", "SIGTERM"))
        self.assertEqual(list(self.config["Volumes"]), ["/data"])
        self.assertLessEqual({"6379/tcp", "63000/udp"}, set(self.config["ExposedPorts"]))
        self.assertFalse(self.config.get("Cmd"))

    def test_other_commands_run_as_the_user_of_the_image(self):
        self.assertEqual(self.run_in_image("id", "-u").stdout, "999\n")
        self.assertRegex(self.run_in_image("flota", "--version").stdout, "^flota ")

    def test_a_bad_setting_is_refused(self):
        result = self.run_in_image(variables=["IMQ_PERSISTENCE=disk"])
        self.assertEqual(result.returncode, 2)
        self.assertIn("hint: use one of: aof, rdb, both, off", result.stderr)

    def test_two_brokers_are_discovered_and_one_drains_into_the_other(self):
        client, variables = {"FLOTA_PASSWORD": "secret"}, ["IMQ_REQUIREPASS=secret"]
        second_network = self.connect_second_network()
        watch = self.start(FLOTA, "watch", "--json", env=client)
        _, staying = self.start_container(variables)
        leaving, init = self.start_container(variables, second_network)

        def wait_for_event(*wanted):
            wait_for(
                lambda: wanted in [(e["event"], e.get("address")) for e in json_lines(watch.stdout())], watch.stdout
            )

        for host in (FIRST, SECOND):
            wait_for_event("ready", f"{host}:6379")
        for name, value in (("appendonly", "yes"), ("maxmemory-policy", "noeviction")):
            self.assertEqual(redis((SECOND, 6379), "CONFIG", "GET", name, password="secret"), [name, value])
        for pid in (staying, *children(staying).values()):
            self.assertIn("\nUid:\t999\t999\t", Path(f"/proc/{pid}/status").read_text())

        bodies = [str(number) for number in range(200)]
        sent = run(FLOTA, "send", "orders", "--broker", SECOND, env=client, stdin="\n".join(bodies))
        self.assertEqual(sent.returncode, 0, sent.stderr)
        os.kill(init, signal.SIGTERM)
        self.assertEqual(leaving.wait(), 0, leaving.stdout() + leaving.stderr())
        wait_for_event("withdrawn", f"{SECOND}:6379")
        consumed = run(FLOTA, "consume", "orders", "--group", "g", "--idle", "3s", "--broker", FIRST, env=client)
        self.assertEqual(sorted(consumed.stdout.split(), key=int), bodies, consumed.stderr)


if __name__ == "__main__":
    if sys.argv[1:2] != ["--isolated"]:
        create_base()
        os.execvp("unshare", ["unshare", "--net", sys.executable, __file__, "--isolated", *sys.argv[1:]])
    unittest.main(argv=[sys.argv[0], *sys.argv[2:]])
