"""Guards against server-side request forgery: decides which advertised addresses this node may connect to.

A node can advertise any address. Without this check, anyone who may register a node could make a voter connect to its
own loopback services, a cloud's metadata service, or its private network.
"""

from __future__ import annotations

import asyncio
import ipaddress
import socket
from collections.abc import Iterable, Sequence

from ringraft.base.address import TAILNETS, ip_of, split_address

Ip = ipaddress.IPv4Address | ipaddress.IPv6Address


class AddressRefused(Exception):
    """This node refuses to connect to an address. The message gives the reason."""


class AddressGuard:
    """Resolves and checks an address. The caller connects to the checked IP, which prevents DNS rebinding."""

    def __init__(self, own: Sequence[str], networks: Iterable[str]) -> None:
        """``own`` are this node's ``host:port`` addresses. ``networks`` are additional allowed networks."""
        self._networks = [ipaddress.ip_network(one) for one in networks]
        ips = [found for address in own if (found := ip_of(address)) is not None]
        self._is_local = all(split_address(address)[0] == "localhost" for address in own if ip_of(address) is None)
        self._is_local = self._is_local and all(ip.is_loopback for ip in ips)
        self._is_private = self._is_local or any(ip.is_private or _is_tailnet(ip) for ip in ips) or not ips

    async def checked(self, address: str) -> str:
        """Return ``address`` with its host replaced by an allowed IP. Raises AddressRefused."""
        try:
            host, port = split_address(address)
            found = ip_of(address)
        except ValueError as fault:
            raise AddressRefused(f"{address!r} is not an address: {fault}") from None
        ips = [found] if found is not None else await _resolved(host, port)
        for ip in ips:
            if self.why_not(ip) is None:
                return f"[{ip}]:{port}" if ip.version == 6 else f"{ip}:{port}"
        raise AddressRefused(f"{address}: {self.why_not(ips[0]) if ips else 'the host name resolves to no IP address'}")

    def why_not(self, ip: Ip) -> str | None:
        """Return the reason why ``ip`` is not allowed, or None if it is."""
        ip = (getattr(ip, "ipv4_mapped", None) or ip) if ip.version == 6 else ip
        if ip.is_unspecified or ip.is_multicast or ip.is_link_local or ip == ipaddress.ip_address("255.255.255.255"):
            return f"{ip} cannot be a node's address: it is a wildcard, multicast, broadcast or link-local address"
        if any(ip in network for network in self._networks if network.version == ip.version):
            return None
        if ip.is_loopback:
            return None if self._is_local else f"{ip} is a loopback address of this machine"
        if (ip.is_private or _is_tailnet(ip)) and not self._is_private:
            return f"{ip} is in a private network, but this node is not; add the network to relay.networks"
        return None


def _is_tailnet(ip: Ip) -> bool:
    return any(ip in net for net in TAILNETS if net.version == ip.version)


async def _resolved(host: str, port: int) -> list[Ip]:
    try:
        found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except OSError as fault:
        raise AddressRefused(f"{host} cannot be resolved: {fault.strerror}") from None
    return [ipaddress.ip_address(str(one[4][0]).partition("%")[0]) for one in found]
