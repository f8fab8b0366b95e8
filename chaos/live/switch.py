"""A user-space Ethernet switch that emulates bad links on kernels without netem.

Each port is a raw socket, and frames wait in a heap until they are due. The switch runs in the namespace of the ports.
It reads one JSON request per line on stdin. ``{"ways": {"1>2": {"cut": true, "delay_ms": 25, …}}}`` sets the conditions
of each direction between ports; omitted directions are healthy. ``{}`` changes nothing. Each response counts the
affected frames per direction.

The hosts must disable offloading (``turn_offloads_off``), or their frames arrive without checksums.
"""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import heapq
import itertools
import json
import os
import random
import select
import socket
import struct
import subprocess
import sys
import time
from collections import Counter
from dataclasses import asdict, dataclass
from typing import Any

from chaos.live.namespaces import Namespace

ETH_P_ALL = 3
PACKET_OUTGOING = 4
FRAME_BYTES_MAX = 65_536
QUEUE_FRAMES_MAX = 20_000
"""The queue limit. Further frames are dropped."""
SIOCETHTOOL = 0x8946
OFFLOADS = (0x17, 0x1F, 0x24, 0x2C)
"""ETHTOOL_STXCSUM, STSO, SGSO, SGRO."""
EXIT_TIMEOUT_S = 5.0


@dataclass(frozen=True, slots=True)
class LinkConditions:
    """The conditions of one direction of a link. Probabilities are per frame."""

    delay_ms: float = 0.0
    jitter_ms: float = 0.0
    loss: float = 0.0
    duplicate: float = 0.0
    reorder: float = 0.0
    """The probability that a frame is delayed so that later frames overtake it."""

    def combined_with(self, other: LinkConditions) -> LinkConditions:
        """Combine two conditions: delays add up, and the higher probability applies."""
        return LinkConditions(
            self.delay_ms + other.delay_ms,
            self.jitter_ms + other.jitter_ms,
            max(self.loss, other.loss),
            max(self.duplicate, other.duplicate),
            max(self.reorder, other.reorder),
        )


class Switch:
    """The switch's ports and its queue of delayed frames."""

    def __init__(self, ports: list[int]) -> None:
        self._rng = random.Random()
        self._sockets: dict[int, socket.socket] = {}
        for port in ports:
            self._sockets[port] = one = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETH_P_ALL))
            one.bind((f"sw{port}", 0))
            one.setblocking(False)
        self._port_of_mac: dict[bytes, int] = {}
        """The port on which each MAC address was last seen."""
        self._ways: dict[str, dict[str, Any]] = {}
        self._counts: dict[str, Counter[str]] = {}
        self._queue: list[tuple[float, int, int, str, bytes]] = []
        self._numbers = itertools.count()
        self._newest: Counter[str] = Counter()

    def serve(self) -> None:
        """Forward frames and serve requests until stdin is closed."""
        ports = {one.fileno(): port for port, one in self._sockets.items()}
        poll = select.epoll()
        for descriptor in (0, *ports):
            poll.register(descriptor, select.EPOLLIN)
        buffer = b""
        while True:
            wait_s = max(0.0, self._queue[0][0] - time.monotonic()) if self._queue else -1.0
            for descriptor, _ in poll.poll(wait_s):
                if descriptor in ports:
                    self._receive(ports[descriptor])
                    continue
                part = os.read(0, FRAME_BYTES_MAX)
                if not part:
                    return
                *lines, buffer = (buffer + part).split(b"\n")
                for line in lines:
                    self._ways = json.loads(line).get("ways", self._ways)
                    os.write(1, json.dumps(self._counts).encode() + b"\n")
            self._send_due()

    def _receive(self, port: int) -> None:
        with contextlib.suppress(BlockingIOError):
            while True:
                frame, (_, _, kind, _, _) = self._sockets[port].recvfrom(FRAME_BYTES_MAX)
                if kind == PACKET_OUTGOING:
                    continue
                to, sender = frame[:6], frame[6:12]
                self._port_of_mac[sender] = port
                known = self._port_of_mac.get(to)
                for other in [known] if known is not None else list(self._sockets):
                    if other != port:
                        self._forward(port, other, frame)

    def _forward(self, port: int, other: int, frame: bytes) -> None:
        way = f"{port}>{other}"
        rules = self._ways.get(way)
        due_s = time.monotonic()
        if rules is None:
            self._enqueue(due_s, other, way, frame)
            return
        draw, counts = self._rng.random, self._counts.setdefault(way, Counter())
        if rules.get("cut"):
            counts["cut"] += 1
            return
        if draw() < rules["loss"]:
            counts["lost"] += 1
            return
        if rules["delay_ms"] or rules["jitter_ms"]:
            counts["delayed"] += 1
            due_s += max(0.0, rules["delay_ms"] + self._rng.uniform(-1, 1) * rules["jitter_ms"]) / 1000
        if draw() < rules["reorder"]:
            due_s += (rules["delay_ms"] + 10) / 1000
        if draw() < rules["duplicate"]:
            counts["duplicated"] += 1
            self._enqueue(due_s, other, way, frame)
        self._enqueue(due_s, other, way, frame)

    def _enqueue(self, due_s: float, other: int, way: str, frame: bytes) -> None:
        if len(self._queue) < QUEUE_FRAMES_MAX:
            heapq.heappush(self._queue, (due_s, next(self._numbers), other, way, frame))

    def _send_due(self) -> None:
        now_s = time.monotonic()
        while self._queue and self._queue[0][0] <= now_s:
            _, number, other, way, frame = heapq.heappop(self._queue)
            if number < self._newest[way]:
                self._counts.setdefault(way, Counter())["reordered"] += 1
            self._newest[way] = max(self._newest[way], number)
            with contextlib.suppress(BlockingIOError, OSError):
                # The frame is lost if the interface is down or its queue is full.
                self._sockets[other].send(frame)


class SwitchProcess:
    """Controls a switch process."""

    def __init__(self, namespace: Namespace, ports: list[int]) -> None:
        command = [*namespace.wrapper, sys.executable, "-m", "chaos.live.switch", *map(str, ports)]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        # Wait until the switch has opened its sockets.
        self.request({})

    def request(self, ways: dict[str, dict[str, Any]] | None) -> dict[str, dict[str, int]]:
        """Set the conditions of all directions (None for no change), and return the frame counters."""
        assert self._process.stdin is not None and self._process.stdout is not None
        self._process.stdin.write(json.dumps({} if ways is None else {"ways": ways}).encode() + b"\n")
        self._process.stdin.flush()
        response: dict[str, dict[str, int]] = json.loads(self._process.stdout.readline())
        return response

    def close(self) -> None:
        """Stop the switch by closing its stdin."""
        assert self._process.stdin is not None and self._process.stdout is not None
        self._process.stdin.close()
        self._process.wait(EXIT_TIMEOUT_S)
        self._process.stdout.close()


def rules(conditions: LinkConditions, *, is_cut: bool) -> dict[str, Any]:
    """Encode link conditions for the switch."""
    return asdict(conditions) | {"cut": is_cut}


def turn_offloads_off(interface: str) -> None:
    """Disable checksum and segmentation offloading on an interface in this thread's namespace."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
        for command in OFFLOADS:
            value = ctypes.create_string_buffer(struct.pack("II", command, 0))
            request = struct.pack("16sP", interface.encode(), ctypes.addressof(value))
            fcntl.ioctl(any_socket, SIOCETHTOOL, request)


if __name__ == "__main__":
    Switch([int(port) for port in sys.argv[1:]]).serve()
