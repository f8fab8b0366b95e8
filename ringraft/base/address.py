"""Parses and classifies ``host:port`` addresses."""

from __future__ import annotations

LOOPBACK_HOSTS = frozenset({"localhost", "[::1]"})
ANY_HOSTS = frozenset({"0.0.0.0", "::", "[::]"})
"""Wildcard hosts: a server can bind to them, but other machines cannot connect to them."""
PORT_MAX = 65_535


def split_address(address: str) -> tuple[str, int]:
    """Split ``host:port``. An IPv6 host must be in brackets. Raises ValueError with the reason."""
    host, colon, port = address.rpartition(":")
    if not colon or not host or (":" in host and not host.startswith("[")):
        raise ValueError(f"{address!r} is not host:port (put an IPv6 host in brackets: [::1]:8770)")
    if not port.isdecimal() or int(port) > PORT_MAX:
        raise ValueError(f"{address!r} has port {port!r}; a port is a number up to {PORT_MAX}")
    if any(c.isspace() or c in "/@?#" for c in host):
        raise ValueError(f"{address!r} is not host:port; leave out the scheme and the path")
    try:
        host.encode("idna")
    except UnicodeError:
        raise ValueError(f"{address!r} has an invalid host name: a label is empty or too long") from None
    return host, int(port)


def is_loopback(address: str) -> bool:
    """Return True if only this machine can reach ``address`` (host:port)."""
    host = split_address(address)[0].lower()
    return host in LOOPBACK_HOSTS or (host.startswith("127.") and host.replace(".", "").isdecimal())
