"""What an address says about who can use it."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable
from typing import Final

from ringraft.base.address import split_address

TAILNETS: Final = (ipaddress.ip_network("100.64.0.0/10"), ipaddress.ip_network("fd7a:115c:a1e0::/48"))
"""The ranges Tailscale gives out: within one network they go through walls that other addresses do not."""


def ip_of(address: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """The IP in ``host:port``; None where the host is a name. ValueError as ``split_address``."""
    host = split_address(address)[0].strip("[]").partition("%")[0]
    try:
        found = ipaddress.ip_address(host)
    except ValueError:
        return None
    return (found.ipv4_mapped or found) if isinstance(found, ipaddress.IPv6Address) else found


def is_tailnet(address: str) -> bool:
    """``address`` (host:port) is one of a Tailscale network."""
    found = ip_of(address)
    return found is not None and any(found in net for net in TAILNETS if net.version == found.version)


def by_preference(addresses: Iterable[str], *, has_tailnet: bool) -> list[str]:
    """A node's addresses in its own order; those of a tailnet first where we are in one too, else last."""
    return sorted(dict.fromkeys(addresses), key=lambda address: is_tailnet(address) != has_tailnet)


def why_unreachable(address: str) -> str | None:
    """Why nobody on another machine can use ``address`` (host:port); None when somebody might."""
    host, port = split_address(address)
    if port == 0:
        return "port 0 cannot be reached; name the port"
    found = ip_of(address)
    if (found is None and host.lower() == "localhost") or (found is not None and found.is_loopback):
        return "other machines reach themselves at a loopback address"
    if found is None:
        return None
    if found.is_unspecified:
        return "it is every address and therefore none to connect to"
    if found.is_multicast or found == ipaddress.IPv4Address("255.255.255.255"):
        return "nobody can be connected to at a multicast or broadcast address"
    if found.is_link_local:
        return "a link-local address means another machine on each network"
    return None
