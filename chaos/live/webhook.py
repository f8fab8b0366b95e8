"""A receiver of notifications on loopback, for the URL ``json://ADDRESS``."""

from __future__ import annotations

import json
import socketserver
import threading
from http.server import BaseHTTPRequestHandler
from typing import Any


class Receiver(socketserver.ThreadingTCPServer):
    """Keeps the messages that it has accepted. A test may change the attributes at any time."""

    daemon_threads = True

    def __init__(self, handler: type[socketserver.BaseRequestHandler]) -> None:
        super().__init__(("127.0.0.1", 0), handler)
        self.address = f"127.0.0.1:{self.server_address[1]}"
        self.messages: list[dict[str, Any]] = []
        self.requests = 0
        self.status = 200
        self.bytes_max = 1 << 30
        self.answers = threading.Event()
        """While it is clear, requests hang."""
        self.answers.set()
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.answers.set()
        self.shutdown()
        self.server_close()

    def about(self, text: str) -> list[dict[str, Any]]:
        return [one for one in self.messages if text in one["title"] + one["message"]]


class _Hook(BaseHTTPRequestHandler):
    server: Receiver

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.requests += 1
        if not self.server.answers.is_set():
            self.server.answers.wait()
            return
        status = 413 if int(self.headers["Content-Length"]) > self.server.bytes_max else self.server.status
        if status == 200:
            self.server.messages.append(body)
        self.send_response(status)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_: Any) -> None:
        pass


def webhook() -> Receiver:
    return Receiver(_Hook)
