"""Keeps a node that gets generated requests from connecting to the hosts that they name."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from chaos.live.namespaces import Namespace, NetworkError, own_namespace, set_namespace

NAMING_A_HOST = (
    "/gossip", "/nodes/heartbeat", "/nodes/register", "/notify/add", "/pools", "/pools/offers", "/raft/members/{id}",
)  # fmt: skip


@contextmanager
def loopback_only() -> Iterator[tuple[str, ...]]:
    """Move this thread, and the processes that it starts, into a network that has only loopback.

    Yields the paths that must get no generated POST: none, or ``NAMING_A_HOST`` where that network cannot be made.
    """
    with ExitStack() as stack:
        try:
            network = Namespace()
            stack.callback(network.close)
            network.ip(["link set lo up"])
        except (NetworkError, FileNotFoundError):
            unsafe = NAMING_A_HOST
        else:
            unsafe, own = (), own_namespace()
            stack.callback(os.close, own)
            stack.callback(set_namespace, own)
            network.enter()
        yield unsafe
