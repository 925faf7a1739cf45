"""Stands in for the metrics server and a metrics adapter on the test node, with the brokers' real figures.

Usage: metrics_adapter.py PORT CERTIFICATE KEY. The brokers must have no password.
"""

import contextlib
import http.server
import json
import re
import socket
import ssl
import subprocess
import sys
import time
import urllib.parse
import urllib.request

RESOURCE, CUSTOM = "metrics.k8s.io/v1beta1", "custom.metrics.k8s.io/v1beta2"


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        body = answer(urllib.parse.urlsplit(self.path))
        self.send_response(200 if body else 404)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())


def answer(url: urllib.parse.SplitResult) -> dict:
    pattern = rf"/apis/({RESOURCE}|{CUSTOM})(?:/namespaces/([^/]+)/pods(?:/\*/(\w+))?)?"
    if not (match := re.fullmatch(pattern, urllib.parse.unquote(url.path))):
        return {}
    api, namespace, metric = match.groups()
    if not namespace:
        resource = {"name": "samples", "kind": "Sample", "namespaced": True, "verbs": ["get"]}
        return {"apiVersion": "v1", "kind": "APIResourceList", "groupVersion": api, "resources": [resource]}
    pods = subprocess.check_output(["kubectl", "get", "--raw", f"/api/v1/namespaces/{namespace}/pods?{url.query}"])
    items = []
    for pod in json.loads(pods)["items"]:
        name = {"name": pod["metadata"]["name"], "namespace": namespace}
        # A pod that is starting or stopping has no figures.
        with contextlib.suppress(OSError, LookupError):
            ip = pod["status"]["podIP"]
            if metric:
                item = {"describedObject": name, "metric": {"name": metric}, "value": scrape(ip, metric)}
            else:
                item = {"metadata": name, "window": "1s", "containers": [{"name": "broker", "usage": usage(ip)}]}
            items.append(item | {"timestamp": time.strftime("%FT%TZ", time.gmtime())})
    return {"apiVersion": api, "kind": "MetricValueList" if metric else "PodMetricsList", "items": items}


def scrape(ip: str, metric: str) -> str:
    with urllib.request.urlopen(f"http://{ip}:9464/metrics", timeout=5) as reply:
        return re.findall(rf"^{metric} (\S+)", reply.read().decode(), re.MULTILINE)[0]


def usage(ip: str) -> dict:
    start, before = time.monotonic(), cpu_seconds(ip)
    time.sleep(1)
    return {"cpu": f"{(cpu_seconds(ip) - before) / (time.monotonic() - start):.6f}"}


def cpu_seconds(ip: str) -> float:
    with socket.create_connection((ip, 6379), 5) as server, server.makefile() as replies:
        server.sendall(b"INFO cpu\r\nQUIT\r\n")
        info = dict(re.findall(r"(\w+):(\S+)", replies.read()))
    return float(info["used_cpu_sys"]) + float(info["used_cpu_user"])


if __name__ == "__main__":
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(sys.argv[2], sys.argv[3])
    listener = http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler)
    listener.socket = context.wrap_socket(listener.socket, server_side=True)
    print("listening", flush=True)
    listener.serve_forever()
