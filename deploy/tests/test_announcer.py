"""`flota announce --kubernetes` against a real API server, with the chart's own RBAC."""

import itertools
import json
import re
import shlex
import signal
import socket
import subprocess
import time
import unittest

from announcing import AnnouncerCase, warnings
from cluster import ApiError, Cluster
from support import wait_for

cluster = Cluster()
NUMBERS = itertools.count()
SERVICE = {"flota-fleet": "flota"}


def setUpModule():
    cluster.start()
    unittest.addModuleCleanup(cluster.stop)


def has_ipv6():
    try:
        with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as probe:
            probe.bind(("::1", 0))
    except OSError:
        return False
    return True


class ClusterCase(AnnouncerCase):
    def setUp(self):
        super().setUp()
        self.namespace = f"test-{next(NUMBERS)}"
        self.pods = f"/api/v1/namespaces/{self.namespace}/pods"
        cluster.create_namespace(self.namespace)

    def install(self, *helm_args):
        """Installs the chart and returns a kubeconfig file for its service account."""
        cluster.install_chart(self.namespace, *helm_args)
        self.wait_for_permission("flota", self.namespace)
        return cluster.kubeconfig(self.namespace, "flota")

    def wait_for_permission(self, account, namespace):
        spec = {
            "user": f"system:serviceaccount:{self.namespace}:{account}",
            "resourceAttributes": {"namespace": namespace, "verb": "list", "resource": "pods"},
        }
        path = "/apis/authorization.k8s.io/v1/subjectaccessreviews"
        wait_for(lambda: cluster.request("POST", path, {"spec": spec})["status"]["allowed"], "the Role has no effect")

    def pod(self, name, ip, labels=SERVICE, phase="Running"):
        listener = self.listen(ip)
        cluster.create_pod(self.namespace, name, ip, labels, phase)
        return listener

    def set_status(self, name, **status):
        cluster.request("PATCH", f"{self.pods}/{name}/status", {"status": status})


class NewPods(ClusterCase):
    def slowest_new_pod(self, kubeconfig, ready):
        """Starts three brokers and five pods. Returns the longest time until a pod had heard every broker."""
        first = self.pod("first", "127.0.1.1")
        # The interval outlasts the listener's wait, so a pod that needs the next regular announcement fails the test.
        announcers = [self.announce(kubeconfig, "--selector", "flota-fleet=flota", interval="60s") for _ in range(3)]
        first.wait(brokers=3)
        for announcer in announcers:
            self.logged(announcer, ready)
        times = []
        for number in range(5):
            listener = self.listen(f"127.0.2.{number + 1}")
            cluster.create_pod(self.namespace, f"new-{number}", None, SERVICE, "Pending")
            start = time.monotonic()
            self.set_status(f"new-{number}", podIP=listener.ip)
            listener.wait(brokers=3, seconds=40)
            times.append(time.monotonic() - start)
        for announcer in announcers:
            announcer.terminate()
            self.assertEqual((announcer.wait(), warnings(announcer)), (0, []), announcer.stderr())
        self.assertEqual([status for status, _ in listener.take()].count("down"), 9)
        return max(times)

    def test_a_new_pod_hears_every_broker_at_once(self):
        seconds = self.slowest_new_pod(self.install(), "found 1 of")
        print(f"\nwatching: the slowest of 5 new pods heard all 3 brokers after {seconds:.3f} s")
        self.assert_faster(seconds, 2)

    def test_a_role_that_grants_only_list_is_polled(self):
        seconds = self.slowest_new_pod(self.install("--set", "rbac.watch=false"), "polling the pods every 1 s")
        print(f"\npolling: the slowest of 5 new pods heard all 3 brokers after {seconds:.3f} s")
        self.assert_faster(seconds, 20)

    def test_a_pod_that_starts_during_a_drain_hears_the_broker(self):
        kubeconfig, first = self.install(), self.pod("first", "127.0.1.1")
        announcer = self.announce(kubeconfig, "--drain-on-stop=60s", "--broker={}:{}".format(*self.start_redis()))
        first.wait()
        announcer.terminate()
        self.logged(announcer, "draining")
        self.pod("second", "127.0.1.2").wait()


class Selection(ClusterCase):
    def test_only_unfinished_pods_that_match_the_selector_are_sent_to(self):
        kubeconfig = self.install()
        witness, shared = self.pod("running", "127.0.1.1"), self.pod("host-1", "127.0.1.2")
        cluster.create_pod(self.namespace, "host-2", shared.ip, SERVICE)
        starting, job = self.pod("starting", "127.0.1.3", phase="Pending"), self.pod("job", "127.0.1.4")
        other = self.pod("other", "127.0.1.5", {"app": "other"})
        done, failed = self.pod("done", "127.0.1.6", phase="Succeeded"), self.pod("failed", "127.0.1.7", phase="Failed")
        extra = self.listen("127.0.1.8")
        announcer = self.announce(kubeconfig, "--selector", "flota-fleet in (flota)", "--to", f"{extra.ip}:{self.port}")
        for listener in (witness, shared, starting, job, extra):
            listener.wait()
        witness.wait_rounds(3)
        self.assertEqual([other.take(), done.take(), failed.take()], [[], [], []])

        self.set_status("job", phase="Succeeded")
        cluster.request("DELETE", f"{self.pods}/starting")
        cluster.request("PATCH", f"{self.pods}/running", {"metadata": {"finalizers": ["example.com/hold"]}})
        self.assertIn("deletionTimestamp", cluster.request("DELETE", f"{self.pods}/running")["metadata"])
        cluster.request("PATCH", f"{self.pods}/other", {"metadata": {"labels": SERVICE}})
        # Changes arrive in order, so the announcer has now seen them all.
        other.wait()
        self.assert_silent(job, witness)
        self.assert_silent(starting, witness)

        announcer.terminate()
        self.assertEqual(announcer.wait(), 0)
        self.assertEqual([status for status, _ in shared.take()].count("down"), 3, "two pods share this address")

    @unittest.skipUnless(has_ipv6(), "this machine has no IPv6 loopback address")
    def test_a_dual_stack_pod_is_sent_to_at_both_addresses(self):
        kubeconfig = self.install()
        v4, v6 = self.pod("dual", "127.0.1.1"), self.listen("::1")
        self.set_status("dual", podIPs=[{"ip": v4.ip}, {"ip": v6.ip}])
        self.announce(kubeconfig)
        v4.wait()
        v6.wait()

    def test_a_list_of_several_pages_is_complete(self):
        kubeconfig = self.install()
        listeners = [self.pod(f"pod-{number}", f"127.0.1.{number}") for number in range(1, 211)]
        self.logged(self.announce(kubeconfig), "found 210 of")
        for listener in listeners:
            listener.wait()

    def test_a_selector_that_matches_nothing_is_a_warning_and_an_invalid_one_an_error(self):
        kubeconfig = self.install()
        error = self.failure(self.announce(kubeconfig, "--selector", "app in ("), status=2)
        self.assertIn('--selector "app in (" is invalid', error["message"])
        announcer = self.announce(kubeconfig, "--selector", "app=late")
        self.assertIn("--selector", self.logged(announcer, "kubernetes_no_pods"))
        self.pod("late", "127.0.1.1", {"app": "late"}).wait()


class Namespaces(ClusterCase):
    def test_a_pod_uses_its_mounted_credentials_and_namespace(self):
        if subprocess.run(["unshare", "-rm", "true"], capture_output=True).returncode:
            self.skipTest("cannot create a mount namespace")
        token = self.install().with_name("token")
        listener = self.pod("service", "127.0.1.1")
        mount = (
            "mount -t tmpfs none /var/run && d=/var/run/secrets/kubernetes.io/serviceaccount && mkdir -p $d"
            ' && cp "$1" $d/token && cp "$2" $d/ca.crt && printf %s "$3" >$d/namespace && shift 3 && exec "$@"'
        )
        wrapper = ["unshare", "-rm", "sh", "-c", mount, "sh", token, cluster.ca_file, self.namespace]
        api = {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": cluster.url.rpartition(":")[2]}
        self.announce(None, wrapper=wrapper, **api)
        listener.wait()
        error = self.failure(self.announce(None, wrapper=wrapper, DEPLOYMENT_ENV="production", **api))
        self.assertIn('"production" (from DEPLOYMENT_ENV): HTTP 403', error["message"])
        self.assertIn("DEPLOYMENT_ENV", error["hint"])

    def test_a_missing_namespace_is_an_error_that_names_the_variable(self):
        config = json.loads(cluster.admin_config.read_text())
        del config["contexts"][0]["context"]["namespace"]
        without = self.folder / "kubeconfig"
        without.write_text(json.dumps(config))
        for variables, status, text in (
            ({}, 2, "found no namespace"),
            ({"DEPLOYMENT_ENV": "../Prod"}, 2, "not a valid Kubernetes namespace"),
            ({"DEPLOYMENT_ENV": "nowhere"}, 1, '"nowhere" (from DEPLOYMENT_ENV) does not exist'),
        ):
            error = self.failure(self.announce(without, **variables), status)
            self.assertIn(text, error["message"])
            self.assertIn("DEPLOYMENT_ENV", error["hint"])

    def test_an_account_that_may_not_read_namespaces_gets_a_warning(self):
        rbac = ["--resource=pods", "--verb=list,watch"]
        cluster.kubectl("create", "clusterrole", self.namespace, *rbac)
        binding = [f"--clusterrole={self.namespace}", f"--serviceaccount={self.namespace}:default"]
        cluster.kubectl("create", "clusterrolebinding", self.namespace, *binding)
        self.wait_for_permission("default", "nowhere")
        announcer = self.announce(cluster.kubeconfig(self.namespace, "default"), DEPLOYMENT_ENV="nowhere")
        self.assertRegex(self.logged(announcer, "kubernetes_no_pods"), '"nowhere".*DEPLOYMENT_ENV')


class Permissions(ClusterCase):
    def test_401_at_startup_is_an_error(self):
        kubeconfig = cluster.kubeconfig(self.namespace, "default")
        kubeconfig.with_name("token").write_text("wrong")
        error = self.failure(self.announce(kubeconfig))
        self.assertEqual(error["code"], "kubernetes_unauthorized")
        self.assertIn("HTTP 401", error["message"])

    def test_403_at_startup_is_an_error_whose_commands_fix_it(self):
        kubeconfig, listener = cluster.kubeconfig(self.namespace, "default"), self.pod("service", "127.0.1.1")
        error = self.failure(self.announce(kubeconfig))
        self.assertEqual(error["code"], "kubernetes_forbidden")
        self.assertIn("HTTP 403", error["message"])
        for command in re.findall("`kubectl ([^`]*)`", error["hint"]):
            cluster.kubectl(*shlex.split(command))
        self.wait_for_permission("default", self.namespace)
        self.announce(kubeconfig)
        listener.wait()

    def test_a_later_401_or_403_is_a_warning_and_a_new_token_is_used(self):
        kubeconfig, first = self.install(), self.pod("first", "127.0.1.1")
        # Credentials are checked only when a watch starts. This time limit makes each watch last 4 s.
        announcer = self.announce(kubeconfig, REDIS_BROADCAST_PODS_TIMEOUT=1)
        first.wait()
        for token, code in (("expired", "unauthorized"), (cluster.token(self.namespace, "default"), "forbidden")):
            kubeconfig.with_name("token").write_text(token)
            self.assertIn("still announcing", self.logged(announcer, f"kubernetes_{code}"))
            first.wait_rounds()
        kubeconfig.with_name("token").write_text(cluster.token(self.namespace, "flota") + "\n")
        self.pod("second", "127.0.1.2").wait()
        self.logged(announcer, "recovered")


class Outages(ClusterCase):
    def test_the_announcer_survives_a_restart_of_the_api_server(self):
        kubeconfig, stays, leaves = self.install(), self.pod("stays", "127.0.1.1"), self.pod("leaves", "127.0.1.2")
        announcer = self.announce(kubeconfig, "-v")
        leaves.wait()
        # This pod can arrive only through the watch, so the watch has started.
        self.pod("watched", "127.0.1.3").wait()
        # The restarted API server then knows no changes from before this later version.
        cluster.create_namespace(f"{self.namespace}-later")

        cluster.stop_api()
        try:
            self.assertIn("still announcing", self.logged(announcer, "kubernetes_unavailable"))
            stays.wait_rounds(5)
            leaves.wait_rounds()
            late, stopped = self.announce(kubeconfig), self.announce(kubeconfig)
            self.assertIn("retrying", self.logged(late, "kubernetes_unavailable"))
            self.logged(stopped, "kubernetes_unavailable")
            stopped.terminate()
            self.assertEqual(stopped.wait(), 0)
            # Paused, the announcer misses the next changes, and its first request meets a server that is ready.
            announcer.popen.send_signal(signal.SIGSTOP)
        finally:
            cluster.start_api()
        cluster.request("DELETE", f"{self.pods}/leaves")
        self.assertRaises(ApiError, cluster.request, "GET", f"{self.pods}/leaves")
        new = self.pod("new", "127.0.1.4")
        announcer.popen.send_signal(signal.SIGCONT)

        new.wait(brokers=2)
        self.logged(announcer, "HTTP 410")
        self.logged(announcer, "the Kubernetes API answers")
        self.assertEqual(warnings(announcer).count("kubernetes_unavailable"), 1, announcer.stderr())
        late.terminate()
        self.assertEqual(late.wait(), 0, late.stderr())
        self.assert_silent(leaves, stays)
        self.pod("newer", "127.0.1.5").wait()
