"""The port on which the processes of one program find each other. PyTorch's default is 29500 for all programs."""

from __future__ import annotations

import contextlib
import itertools
import secrets
import socket
from typing import Final

PORTS: Final = range(20_000, 30_000)
"""The range of ``MASTER_PORT``. It is below Linux's ephemeral ports, so outgoing connections do not use it."""
TRIES_MAX: Final = 20

_numbers = itertools.count(secrets.randbelow(len(PORTS)))
"""Ports are given in turn, because a program binds its own only later. Another worker here begins elsewhere."""


def port_variables() -> dict[str, str]:
    """Return a port that is not in use, under the names that ``torch.distributed`` and ``torchrun`` read."""
    for _ in range(TRIES_MAX):
        port = PORTS[next(_numbers) % len(PORTS)]
        with contextlib.suppress(OSError), socket.socket() as probe:
            probe.bind(("", port))
            break
    return dict.fromkeys(("MASTER_PORT", "PET_MASTER_PORT"), str(port))
