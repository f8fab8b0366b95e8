"""A mail server on loopback that receives notifications."""

from __future__ import annotations

import email
import email.policy
import socketserver

from chaos.live.webhook import Receiver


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


def mailbox():
    found = Receiver(_Mail)
    found.url = f"mailto://{found.address}?from=cluster@example.com&to=ada@example.com"
    return found
