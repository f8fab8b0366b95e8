"""Asks Linux which user has the other end of a TCP connection on this machine (``sock_diag(7)``).

The kernel answers from its hash table. ``/proc/net/tcp`` has the same facts, but lists all sockets, which takes too
long for an event loop.
"""

from __future__ import annotations

import os
import socket
import struct
import sys
from contextlib import suppress
from typing import Final

NETLINK_SOCK_DIAG: Final = 4
SOCK_DIAG_BY_FAMILY: Final = 20
NLM_F_REQUEST: Final = 1
ALL_STATES: Final = 0xFFFF_FFFF
NO_COOKIE: Final = 0xFFFF_FFFF
HEADER: Final = struct.Struct("IHHII")
"""``struct nlmsghdr``: length, type, flags, sequence number and port id."""
ENDS: Final = struct.Struct("!HH16s16s")
"""The start of ``struct inet_diag_sockid``: the socket's own port, its peer's, and their addresses."""
REQUEST: Final = struct.Struct(f"BBxxI{ENDS.size}sIII")
"""``struct inet_diag_req_v2``: family, protocol, states, ends, interface and cookie."""
ANSWER: Final = struct.Struct("4x4s56xII")
"""Of ``struct inet_diag_msg``: both ports, the user id and the inode."""
ANSWER_BYTES_MAX: Final = 4096

Address = tuple[str, int]


def is_other_user(peer: Address, own: Address) -> bool:
    """Return False only if this process's user or root has the socket at ``peer`` that is connected to ``own``."""
    return socket_owner(peer, own) not in (os.geteuid(), 0)


def tells_owners(listening: Address) -> bool:
    """Return whether this system names the owners of sockets, by asking for one that listens.

    macOS does not, and neither do sandboxes such as gVisor.
    """
    return socket_owner(listening, (listening[0], 0)) is not None


def socket_owner(address: Address, connected_to: Address) -> int | None:
    """Return the user id of a socket, or None if it is closed or the system does not tell."""
    if sys.platform != "linux":
        return None
    with suppress(OSError), socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, NETLINK_SOCK_DIAG) as netlink:
        family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
        hosts = socket.inet_pton(family, address[0]), socket.inet_pton(family, connected_to[0])
        ends = ENDS.pack(address[1], connected_to[1], *hosts)
        request = REQUEST.pack(family, socket.IPPROTO_TCP, ALL_STATES, ends, 0, NO_COOKIE, NO_COOKIE)
        netlink.send(HEADER.pack(HEADER.size + REQUEST.size, SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST, 0, 0) + request)
        answer = netlink.recv(ANSWER_BYTES_MAX, socket.MSG_DONTWAIT)
        if HEADER.unpack_from(answer)[1] == SOCK_DIAG_BY_FAMILY:
            ports, user_id, inode = ANSWER.unpack_from(answer, HEADER.size)
            # A closed socket has no inode, and passes for root's. Without a connection, a listener on its port answers.
            if inode and ends.startswith(ports):
                return int(user_id)
    return None
