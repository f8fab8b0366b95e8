"""Parses and classifies ``host:port`` addresses."""

from __future__ import annotations

import ipaddress
import socket
from collections.abc import Iterable
from typing import Final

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


def source_host(host: str, port: int) -> str | None:
    """Return this machine's IP address on its route to a host, or None. It may block on DNS, and sends nothing else."""
    try:
        family, kind, _, _, address = socket.getaddrinfo(host.strip("[]"), port, type=socket.SOCK_DGRAM)[0]
        with socket.socket(family, kind) as probe:
            probe.connect(address)
            return str(probe.getsockname()[0])
    except (OSError, UnicodeError):
        return None


TAILNETS: Final = (ipaddress.ip_network("100.64.0.0/10"), ipaddress.ip_network("fd7a:115c:a1e0::/48"))
"""Tailscale's address ranges. Within one tailnet they are reachable through NAT and firewalls."""


def ip_of(address: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """Return the IP address in ``host:port``, or None for a host name. Raises ValueError."""
    host = split_address(address)[0].strip("[]").partition("%")[0]
    try:
        found = ipaddress.ip_address(host)
    except ValueError:
        return None
    return (found.ipv4_mapped or found) if isinstance(found, ipaddress.IPv6Address) else found


def is_tailnet(address: str) -> bool:
    """Return True if ``address`` (host:port) is a Tailscale address."""
    found = ip_of(address)
    return found is not None and any(found in net for net in TAILNETS if net.version == found.version)


def by_preference(addresses: Iterable[str], *, has_tailnet: bool) -> list[str]:
    """Order a node's addresses: tailnet addresses first if this machine is in a tailnet, otherwise last."""
    return sorted(dict.fromkeys(addresses), key=lambda address: is_tailnet(address) != has_tailnet)


def unreachable_reason(address: str) -> str | None:
    """Return the reason why other machines cannot connect to ``address``, or None if they might."""
    host, port = split_address(address)
    if port == 0:
        return "port 0 is not a port that others can connect to; specify the port"
    ip = ip_of(address)
    if (ip is None and host.lower() == "localhost") or (ip is not None and ip.is_loopback):
        return "a loopback address is reachable only from the same machine"
    if ip is None:
        return None
    if ip.is_unspecified:
        return "a wildcard address is only for binding; other machines cannot connect to it"
    if ip.is_multicast or ip == ipaddress.IPv4Address("255.255.255.255"):
        return "a multicast or broadcast address does not accept connections"
    if ip.is_link_local:
        return "a link-local address is valid only on its own network link"
    return None
