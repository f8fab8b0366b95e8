"""Raw HTTP requests, and the memory use of a node."""

from __future__ import annotations

from pathlib import Path

from tests.integration.cluster import Process

UPGRADE = (
    b"GET /raft/connect HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
)


def memory_bytes(node: Process) -> int:
    """Return the resident memory of a node's process."""
    status = Path(f"/proc/{node.ready['pid']}/status").read_text()
    (line,) = [line for line in status.splitlines() if line.startswith("VmRSS:")]
    return int(line.split()[1]) * 1024
