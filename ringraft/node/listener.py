"""Binds the node's only TCP port. This is done first, so that a port conflict changes nothing on disk.

REST and Raft share the port, so a node needs one address and one firewall rule.
"""

from __future__ import annotations

import errno
import socket
import stat

from aiohttp import http_parser

from ringraft.base.address import ANY_HOSTS, is_loopback
from ringraft.base.datadir import StartRefused
from ringraft.settings.tree import Settings

BACKLOG = 1024


def check_exposure(settings: Settings) -> None:
    """Refuse to expose a port without authentication, or to use a world-readable credential. Raises StartRefused."""
    if http_parser.HttpRequestParser is http_parser.HttpRequestParserPy:
        raise StartRefused(
            "aiohttp lacks its C parser, and the fallback is less strict; reinstall aiohttp from a wheel"
        )
    if not is_loopback(settings.node.bind) and not settings.knows_callers:
        raise StartRefused(
            f"node.bind {settings.node.bind} can be reached from other machines and there is no cluster secret; "
            "set auth.secret_file (a worker: --token-file), or bind to 127.0.0.1"
        )
    for key, file in (("auth.secret_file", settings.auth.secret_file), ("auth.token_file", settings.auth.token_file)):
        if not is_loopback(settings.node.bind) and file is not None and file.stat().st_mode & stat.S_IROTH:
            raise StartRefused(f"{key}: every user of this machine can read the file; run: chmod 600 {file}")


def bind(host: str, port: int) -> socket.socket:
    """Return a listening socket on ``host:port``. Port 0 picks a free port. Raises StartRefused."""
    name = host.strip("[]")
    try:
        family, kind, protocol, _, address = socket.getaddrinfo(
            name, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )[0]
    except socket.gaierror as fault:
        raise StartRefused(
            f"node.bind {host}:{port}: {host} is not an address of this machine ({fault.strerror})"
        ) from fault
    bound = socket.socket(family, kind, protocol)
    try:
        # Lets a killed node restart at once.
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        bound.bind(address)
        # Listen now, so that a second process on this port fails here and not later.
        bound.listen(BACKLOG)
    except OSError as fault:
        bound.close()
        if fault.errno == errno.EADDRINUSE:
            raise StartRefused(
                f"port {port} on {host} is in use; stop the process that has it (lsof -i :{port}), "
                "or choose another with --bind"
            ) from fault
        raise StartRefused(f"node.bind {host}:{port} cannot be bound ({fault.strerror})") from fault
    bound.setblocking(False)
    return bound


def address_of(bound: socket.socket, host: str) -> str:
    """Return the ``host:port`` at which machines on the same network reach ``bound``."""
    port = bound.getsockname()[1]
    if host in ANY_HOSTS:
        return f"{socket.gethostname()}:{port}"
    return f"{host}:{port}"
