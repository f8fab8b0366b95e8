"""Receivers of notifications on loopback: a webhook for ``json://``, and a mail server."""

from __future__ import annotations

import email
import email.policy
import json
import socketserver
import threading
from http.server import BaseHTTPRequestHandler


class Receiver(socketserver.ThreadingTCPServer):
    daemon_threads = True

    def __init__(self, handler):
        super().__init__(("127.0.0.1", 0), handler)
        self.address = f"127.0.0.1:{self.server_address[1]}"
        self.messages = []
        self.requests = 0
        self.status = 200
        self.bytes_max = 1 << 30
        self.answers = threading.Event()
        """While it is clear, requests hang."""
        self.answers.set()
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def __exit__(self, *_):
        self.answers.set()
        self.shutdown()
        self.server_close()

    def about(self, text):
        return [one for one in self.messages if text in one["title"] + one["message"]]


class _Hook(BaseHTTPRequestHandler):
    def do_POST(self):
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

    def log_message(self, *_):
        pass


class _Mail(socketserver.StreamRequestHandler):
    def handle(self):
        self.wfile.write(b"220 ready\r\n")
        for line in self.rfile:
            if line.upper().startswith(b"DATA"):
                self.wfile.write(b"354 go on\r\n")
                raw = b"".join(iter(self.rfile.readline, b".\r\n"))
                mail = email.message_from_bytes(raw, policy=email.policy.default)
                self.server.messages.append({"title": mail["Subject"], "message": mail.get_content(), "mail": mail})
            self.wfile.write(b"221 bye\r\n" if line.upper().startswith(b"QUIT") else b"250 ok\r\n")


def webhook():
    return Receiver(_Hook)


def mailbox():
    found = Receiver(_Mail)
    found.url = f"mailto://{found.address}?from=cluster@example.com&to=ada@example.com"
    return found
