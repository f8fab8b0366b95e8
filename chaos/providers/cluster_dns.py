"""Takes the place of CoreDNS. It answers the names of headless Services' Pods, and forwards nothing."""

from __future__ import annotations

import contextlib
import socket
import socketserver
import struct
import threading
from collections.abc import Iterator
from typing import Final

from chaos.providers.control_plane import HOST, ControlPlane

DOMAIN: Final = "cluster.local"
HEADER_BYTES: Final = 12
FOUND, NO_SUCH_NAME = 0x8580, 0x8583
"""The flags of an authoritative answer."""
TYPE_A: Final = b"\0\1"
RECORD_A: Final = struct.pack("!HHHIH", 0xC000 | HEADER_BYTES, 1, 1, 0, 4)
"""An address record for the question's name, without its last four bytes."""


def _addresses(plane: ControlPlane) -> dict[str, str]:
    addresses = {}
    for endpoints in plane.call("GET", "/apis/discovery.k8s.io/v1/endpointslices")["items"]:
        metadata = endpoints["metadata"]
        service = f"{metadata['labels']['kubernetes.io/service-name']}.{metadata['namespace']}.svc.{DOMAIN}"
        for endpoint in endpoints["endpoints"] or ():
            if "hostname" in endpoint and endpoint["conditions"]["ready"]:
                addresses[f"{endpoint['hostname']}.{service}"] = endpoint["addresses"][0]
    return addresses


def _answer(plane: ControlPlane, query: bytes) -> bytes:
    labels, end = [], HEADER_BYTES
    while length := query[end]:
        labels.append(query[end + 1 : end + 1 + length].decode())
        end += 1 + length
    address, record = _addresses(plane).get(".".join(labels)), b""
    if address and query[end + 1 : end + 3] == TYPE_A:
        record = RECORD_A + socket.inet_aton(address)
    header = query[:2] + struct.pack("!5H", FOUND if address else NO_SUCH_NAME, 1, bool(record), 0, 0)
    return header + query[HEADER_BYTES : end + 5] + record


@contextlib.contextmanager
def cluster_dns(plane: ControlPlane) -> Iterator[None]:
    """Serve at the control plane's address. The calling thread must be in its network."""

    class Handler(socketserver.DatagramRequestHandler):
        def handle(self) -> None:
            self.wfile.write(_answer(plane, self.rfile.read()))

    with socketserver.ThreadingUDPServer((HOST, 53), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield
        finally:
            server.shutdown()
