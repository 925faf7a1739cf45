"""A worker with no dependency: it handles each order, and sends an invoice through the gateway.

flota gateway &
flota consume orders --group billing --post http://127.0.0.1:3000/orders --content-type auto --concurrency 8 &
python3 worker.py
"""

import json
import os
import signal
import sys
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit

PORT = int(os.environ.get("PORT", "3000"))
GATEWAY = urlsplit(os.environ.get("GATEWAY_URL", "http://127.0.0.1:8640")).netloc


def bill(message_id: str, body: bytes) -> int:
    """Returns the verdict: 204 acknowledges the message, 422 dead-letters it, and 503 postpones it."""
    try:
        order = json.loads(body)["order"]
    except ValueError, KeyError, TypeError:
        return 422
    # A repeated order yields an invoice with the same id, which consumers with --dedupe skip.
    # An entry of another program may have no id.
    headers = {"Content-Type": "application/json"} | ({"Flota-Unique": message_id} if message_id else {})
    try:
        with closing(HTTPConnection(GATEWAY, timeout=20)) as gateway:
            gateway.request("POST", "/topics/invoices", json.dumps({"order": order}), headers)
            status = gateway.getresponse().status
    except OSError, HTTPException:
        return 503
    if status == 200:
        return 204
    return 503 if status >= 500 else 500


class Handler(BaseHTTPRequestHandler):
    # Keeps connections alive.
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        length = int(self.headers["Content-Length"])
        body = self.rfile.read(length)
        status = bill(self.headers.get("Flota-Id", ""), body) if len(body) == length else 400
        self.send_response(status)
        if status == 503:
            self.send_header("Retry-After", "1")
        self.send_header("Content-Length", "0")
        self.end_headers()


class Server(ThreadingHTTPServer):
    # At least --concurrency.
    request_queue_size = 128


if __name__ == "__main__":
    # Interrupted messages are delivered again, and use no attempt.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    Server(("127.0.0.1", PORT), Handler).serve_forever()
