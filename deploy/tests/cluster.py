"""A Kubernetes control plane on loopback: a real etcd and kube-apiserver.

No kubelet or scheduler runs, so a pod is only an object whose status the test sets.
"""

import json
import secrets
import shutil
import socket
import ssl
import subprocess
import tempfile
import urllib.error
import urllib.request
from pathlib import Path

from support import ROOT, Process, environment, wait_for

CHART = ROOT / "deploy/helm/flota"
START_SECONDS = 300


class ApiError(Exception):
    """The API server answered with an error status."""

    def __init__(self, status, body):
        super().__init__(f"HTTP {status}: {body}")
        self.status = status


class CommandError(AssertionError):
    """kubectl or helm failed. The text includes its standard error."""


class Cluster:
    """Call `start()` first, and `stop()` at the end. Methods act as the cluster's administrator."""

    def __init__(self):
        self.folder = None
        self.url = None
        self._processes = []
        self._api = None

    def start(self):
        for tool in ("etcd", "kube-apiserver", "kubectl", "helm", "openssl"):
            if not shutil.which(tool):
                raise AssertionError(f"{tool} is not in PATH: `.ci/run deploy` installs it")
        self.folder = Path(tempfile.mkdtemp(prefix="flota-cluster-"))
        # The ports stay reserved, so that no other test takes one while the API server is stopped.
        self._reserved = [_reserve_port() for _ in range(3)]
        self._port, etcd_port, peer_port = (held.getsockname()[1] for held in self._reserved)
        self.url = f"https://127.0.0.1:{self._port}"
        self._etcd_url = f"http://127.0.0.1:{etcd_port}"
        try:
            self._write_credentials()
            self._start(
                "etcd",
                f"--data-dir={self.folder / 'etcd'}",
                "--unsafe-no-fsync",
                f"--listen-client-urls={self._etcd_url}",
                f"--advertise-client-urls={self._etcd_url}",
                f"--listen-peer-urls=http://127.0.0.1:{peer_port}",
            )
            self.start_api()
        except BaseException:
            self.stop()
            raise
        return self

    def stop(self):
        while self._processes:
            self._processes.pop().kill()
        if self.folder:
            for held in self._reserved:
                held.close()
            shutil.rmtree(self.folder, ignore_errors=True)

    def start_api(self):
        """Starts the API server, always on the same port, and waits until it is ready."""
        self._api = self._start(
            "kube-apiserver",
            f"--etcd-servers={self._etcd_url}",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            f"--secure-port={self._port}",
            "--endpoint-reconciler-type=none",
            f"--tls-cert-file={self.folder / 'api.crt'}",
            f"--tls-private-key-file={self.folder / 'api.key'}",
            f"--token-auth-file={self.folder / 'tokens.csv'}",
            "--authorization-mode=RBAC",
            "--allow-privileged",
            "--service-cluster-ip-range=10.96.0.0/24",
            "--service-account-issuer=flota-test",
            f"--service-account-key-file={self.folder / 'accounts.key'}",
            f"--service-account-signing-key-file={self.folder / 'accounts.key'}",
        )
        wait_for(self._ready, lambda: f"the API server is not ready:\n{self._api.stderr()[-3000:]}", START_SECONDS)

    def stop_api(self):
        """Kills the API server. Its objects stay in etcd."""
        self._processes.remove(self._api)
        self._api.kill()

    def restart_api(self):
        self.stop_api()
        self.start_api()

    def start_controllers(self, *names):
        """Starts kube-controller-manager with the named controllers, and returns its process."""
        return self._start(
            "kube-controller-manager",
            f"--kubeconfig={self.admin_config}",
            f"--controllers={','.join(names)}",
            "--leader-elect=false",
            "--secure-port=0",
        )

    def kubectl(self, *args, stdin=None):
        """Returns the standard output, or raises `CommandError`."""
        return self._run("kubectl", *args, stdin=stdin)

    def helm(self, *args, stdin=None):
        """Returns the standard output, or raises `CommandError`."""
        return self._run("helm", *args, stdin=stdin)

    def request(self, method, path, body=None):
        """Returns the parsed JSON reply, or raises `ApiError`. The body of a PATCH is a merge patch."""
        headers = {
            "Authorization": f"Bearer {self._token}",
            "Content-Type": "application/merge-patch+json" if method == "PATCH" else "application/json",
        }
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.url + path, data, headers, method=method)
        try:
            with self._opener.open(request, timeout=60) as reply:
                text = reply.read().decode()
                return json.loads(text) if reply.headers.get_content_type() == "application/json" else text
        except urllib.error.HTTPError as error:
            with error:
                raise ApiError(error.code, error.read().decode(errors="replace")) from None

    def create_namespace(self, name, labels=None):
        """Creates the namespace with its default service account, which pods need."""
        self.request("POST", "/api/v1/namespaces", {"metadata": {"name": name, "labels": labels or {}}})
        self.request("POST", f"/api/v1/namespaces/{name}/serviceaccounts", {"metadata": {"name": "default"}})

    def install_chart(self, namespace, *helm_args):
        """Applies the chart as release `flota`, whose service account is `flota`. Returns the list of objects.

        The chart announces to pods with the label `flota-fleet=flota`.
        """
        manifest = self.helm("template", "flota", CHART, "--namespace", namespace, *helm_args)
        applied = self.kubectl("apply", "--namespace", namespace, "--output=json", "--filename=-", stdin=manifest)
        return json.loads(applied)["items"]

    def token(self, namespace, service_account):
        """Returns a new token of the service account, valid for an hour."""
        path = f"/api/v1/namespaces/{namespace}/serviceaccounts/{service_account}/token"
        return self.request("POST", path, {"spec": {"expirationSeconds": 3600}})["status"]["token"]

    def kubeconfig(self, namespace, service_account):
        """Returns the path of a new kubeconfig file. It reads its token from the file `token` beside it."""
        folder = Path(tempfile.mkdtemp(dir=self.folder))
        (folder / "token").write_text(self.token(namespace, service_account))
        return self._write_config(folder / "kubeconfig", namespace, {"tokenFile": str(folder / "token")})

    def create_pod(self, namespace, name, ip, labels, phase="Running"):
        """Creates a pod and sets its status as a kubelet would. With `ip=None` the pod has no address yet."""
        pods = f"/api/v1/namespaces/{namespace}/pods"
        spec = {"containers": [{"name": "main", "image": "unused"}]}
        self.request("POST", pods, {"metadata": {"name": name, "labels": labels or {}}, "spec": spec})
        addresses = {"podIP": ip, "podIPs": [{"ip": ip}]} if ip else {}
        return self.request("PATCH", f"{pods}/{name}/status", {"status": {"phase": phase} | addresses})

    def _write_credentials(self):
        self.ca_file, self.admin_config = self.folder / "ca.crt", self.folder / "admin.conf"
        new = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
        for command in (
            f"{new} -subj /CN=ca -keyout ca.key -out ca.crt -addext keyUsage=keyCertSign",
            f"{new} -subj /CN=api -keyout api.key -out api.crt -CA ca.crt -CAkey ca.key"
            " -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1",
            "genrsa -out accounts.key 2048",
        ):
            self._run("openssl", *command.split(), cwd=self.folder)
        self._token = secrets.token_hex(16)
        (self.folder / "tokens.csv").write_text(f"{self._token},admin,1,system:masters\n")
        self._write_config(self.admin_config, "default", {"token": self._token})
        https = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=self.ca_file))
        self._opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), https)

    def _write_config(self, path, namespace, user):
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": {"server": self.url, "certificate-authority": str(self.ca_file)}}],
            "users": [{"name": "test", "user": user}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": namespace}}],
            "current-context": "test",
        }
        path.touch(0o600)
        path.write_text(json.dumps(config))
        return path

    def _ready(self):
        for process in self._processes:
            if process.popen.poll() is not None:
                raise AssertionError(f"{process.popen.args[0]} exited:\n{process.stderr()[-3000:]}")
        try:
            return self.request("GET", "/readyz") == "ok"
        except OSError, ApiError:
            return False

    def _start(self, *args):
        self._processes.append(Process(self.folder, args))
        return self._processes[-1]

    def _run(self, *args, stdin=None, cwd=None):
        # HOME keeps the caches of kubectl and helm out of the developer's home folder.
        env = environment(KUBECONFIG=self.admin_config, HOME=self.folder)
        words = [str(arg) for arg in args]
        done = subprocess.run(words, input=stdin or "", env=env, cwd=cwd, capture_output=True, text=True)
        if done.returncode:
            raise CommandError(f"{' '.join(words)} exited with {done.returncode}:\n{done.stderr}{done.stdout[-2000:]}")
        return done.stdout


def _reserve_port():
    """Binds a free port without listening. On Linux, a server that sets SO_REUSEADDR can still listen on it."""
    held = socket.socket()
    held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    held.bind(("127.0.0.1", 0))
    return held
