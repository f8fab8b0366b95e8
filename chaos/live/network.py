"""A private network of hosts on a bridge, with partitions, resets, bandwidth limits and link failures.

Each host is a network namespace with one interface, ``eth0``. The bridge has its own namespace, so the machine's
network is untouched. The harness and its clients are on another host, which partitions never separate from the nodes.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import socket
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import Any

from chaos.live.namespaces import Namespace
from chaos.live.switch import LinkConditions, SwitchProcess, rules, turn_offloads_off

SUBNET = "10.77.0"
CLIENT = "client"
CLIENT_NUMBER = 250
FIRST_NUMBER = 11
DISCARD_PORT = 9
Direction = tuple[str, str]
"""One direction of a link: (source host, target host)."""
TABLE = """\
table bridge chaos {
  set cut {
    type ifname . ifname
    counter
  }
  chain forward {
    type filter hook forward priority -10; policy accept;
    iifname . oifname @cut drop
  }
}
"""

REJECT = """\
table inet {table} {{
  set others {{
    type ipv4_addr
    elements = {{ {others} }}
  }}
  chain input {{
    type filter hook input priority 0; policy accept;
    ip saddr @others meta l4proto tcp counter reject with tcp reset
  }}
  chain output {{
    type filter hook output priority 0; policy accept;
    ip daddr @others tcp flags & rst == rst accept
    ip daddr @others counter drop
  }}
}}
"""
"""Firewall rules for one host: reset incoming TCP from the others, and drop all other packets to them."""


class Network:
    """The hosts of one cluster and the bridge between them."""

    def __init__(self, hosts: Sequence[str], *, can_degrade: bool = False) -> None:
        """With ``can_degrade``, a user-space switch replaces the kernel bridge. It is slower but can degrade links."""
        self._can_degrade = can_degrade
        self._switch: SwitchProcess | None = None
        self._conditions: dict[int, tuple[list[Direction], LinkConditions]] = {}
        self._tickets = itertools.count()
        self.numbers = {name: FIRST_NUMBER + index for index, name in enumerate(hosts)} | {CLIENT: CLIENT_NUMBER}
        self.hosts: dict[str, Namespace] = {}
        self._bridge: Namespace
        self.held: Counter[Direction] = Counter()
        self._dropped: Counter[Direction] = Counter()
        """The number of packets dropped by partitions that have healed."""
        self._lock = asyncio.Lock()
        self._shaping = asyncio.Lock()
        """Serializes changes to the bandwidth limits."""

    def address(self, host: str) -> str:
        return f"{SUBNET}.{self.numbers[host]}"

    def make(self) -> None:
        """Create the namespaces and connect them to the bridge. Raises NetworkError."""
        self._bridge = Namespace()
        if not self._can_degrade:
            self._bridge.ip(["link add br0 type bridge", "link set br0 up"])
        for host, number in self.numbers.items():
            self.hosts[host] = namespace = Namespace()
            namespace.ip(
                [
                    f"link add eth0 type veth peer name sw{number} netns {self._bridge.path}",
                    f"addr add {self.address(host)}/24 dev eth0",
                    "link set eth0 up",
                    "link set lo up",
                ]
            )
            master = "" if self._can_degrade else "master br0"
            self._bridge.ip([f"link set sw{number} {master} up"])
        if self._can_degrade:
            for namespace in self.hosts.values():
                namespace.do(lambda: turn_offloads_off("eth0"))
            self._switch = SwitchProcess(self._bridge, list(self.numbers.values()))
        else:
            self._bridge.run("nft", "-f", "-", given=TABLE)

    def close(self) -> None:
        """Release the namespaces. Each disappears with its last process."""
        if self._switch is not None:
            self._switch.close()
        for namespace in self.hosts.values():
            namespace.close()
        self._bridge.close()

    # Partitions

    async def cut(self, directions: Iterable[Direction]) -> None:
        """Atomically start dropping packets in these directions. Each cut needs its own ``heal``."""
        async with self._lock:
            chosen = list(directions)
            new = [way for way in dict.fromkeys(chosen) if not self.held[way]]
            self.held.update(chosen)
            await self._change("add", new)

    async def heal(self, directions: Iterable[Direction]) -> None:
        """Undo one cut of these directions."""
        async with self._lock:
            chosen = list(directions)
            self.held.subtract(chosen)
            gone = [way for way in dict.fromkeys(chosen) if self.held[way] == 0]
            for way, packets in (await self._counted()).items():
                # The switch keeps its counters, but the kernel's are deleted with the cut.
                self._dropped[way] += packets if way in gone and self._switch is None else 0
            await self._change("delete", gone)

    async def dropped(self) -> Mapping[Direction, int]:
        """Return the number of packets that partitions have dropped so far, by direction."""
        async with self._lock:
            return self._dropped + Counter(await self._counted())

    async def _change(self, verb: str, directions: Sequence[Direction]) -> None:
        if self._switch is not None:
            await self._update_switch()
        elif directions:
            ways = ", ".join(f'"sw{self.numbers[a]}" . "sw{self.numbers[b]}"' for a, b in directions)
            await self._bridge.call("nft", "-f", "-", given=f"{verb} element bridge chaos cut {{ {ways} }}\n")

    # Link degradation

    async def degrade(self, directions: Iterable[Direction], conditions: LinkConditions) -> int:
        """Degrade the links in these directions, and return a ticket for ``restore``."""
        async with self._lock:
            ticket = next(self._tickets)
            self._conditions[ticket] = list(directions), conditions
            await self._update_switch()
            return ticket

    async def restore(self, ticket: int) -> None:
        """Undo one ``degrade``."""
        async with self._lock:
            del self._conditions[ticket]
            await self._update_switch()

    async def frame_counts(self, directions: Iterable[Direction]) -> Counter[str]:
        """Return the numbers of frames lost, delayed, duplicated and reordered in these directions so far."""
        assert self._switch is not None
        async with self._lock:
            counts = await asyncio.to_thread(self._switch.request, None)
        found: Counter[str] = Counter()
        for way in directions:
            found.update(counts.get(self._way(way), {}))
        return found

    def _way(self, direction: Direction) -> str:
        return f"{self.numbers[direction[0]]}>{self.numbers[direction[1]]}"

    async def _update_switch(self) -> None:
        assert self._switch is not None
        conditions: dict[Direction, LinkConditions] = {}
        for directions, one in self._conditions.values():
            for way in directions:
                conditions[way] = conditions.get(way, LinkConditions()).combined_with(one)
        ways = {
            self._way(way): rules(conditions.get(way, LinkConditions()), is_cut=self.held[way] > 0)
            for way in {*conditions, *(way for way, count in self.held.items() if count)}
        }
        await asyncio.to_thread(self._switch.request, ways)

    async def _counted(self) -> dict[Direction, int]:
        if self._switch is not None:
            counts = await asyncio.to_thread(self._switch.request, None)
            ports = {str(number): host for host, number in self.numbers.items()}
            return {
                (ports[way.partition(">")[0]], ports[way.partition(">")[2]]): count.get("cut", 0)
                for way, count in counts.items()
            }
        response: dict[str, Any] = json.loads(
            await self._bridge.call("nft", "-j", "list", "set", "bridge", "chaos", "cut")
        )
        cut = next(one["set"] for one in response["nftables"] if "set" in one)
        names = {f"sw{number}": host for host, number in self.numbers.items()}
        found = {}
        for element in cut.get("elem", ()):
            a, b = element["elem"]["val"]["concat"]
            found[names[a], names[b]] = int(element["elem"]["counter"]["packets"])
        return found

    async def probe(self, directions: Iterable[Direction]) -> int:
        """Send one datagram to the discard port in each direction, and return the number sent."""
        return await asyncio.to_thread(self._probe, list(directions))

    def _probe(self, directions: Sequence[Direction]) -> int:
        sent = 0

        def send(to: str) -> None:
            nonlocal sent
            with contextlib.suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
                sent += probe.sendto(b"?", (self.address(to), DISCARD_PORT)) > 0

        for sender, to in directions:
            self.hosts[sender].do(partial(send, to))
        return sent

    # Faults of one host

    async def reset(self, host: str, others: Iterable[str]) -> int:
        """Reset the established connections between a host and ``others``, and return their number."""
        ended = 0
        for other in others:
            out = await self.hosts[host].call(
                "ss", "-H", "-K", "-t", "state", "established", "dst", self.address(other)
            )
            ended += len(out.splitlines())
        return ended

    async def reject(self, host: str, others: Sequence[str]) -> str:
        """Make a host reset connections from ``others`` and drop its packets to them. Returns the table name."""
        table = f"reject{next(self._tickets)}"
        addresses = ", ".join(self.address(other) for other in others)
        await self.hosts[host].call("nft", "-f", "-", given=REJECT.format(table=table, others=addresses))
        return table

    async def accept(self, host: str, table: str) -> int:
        """Undo ``reject``, and return the number of packets that its rules matched."""
        response: dict[str, Any] = json.loads(await self.hosts[host].call("nft", "-j", "list", "table", "inet", table))
        rules = [one["rule"] for one in response["nftables"] if "rule" in one]
        met = [part["counter"]["packets"] for rule in rules for part in rule["expr"] if "counter" in part]
        await self.hosts[host].call("nft", "delete", "table", "inet", table)
        return sum(met)

    async def limit(self, host: str, kbit_per_s: int) -> None:
        """Limit a host's outgoing bandwidth."""
        shape = f"tbf rate {kbit_per_s}kbit burst 16kb latency 200ms"
        async with self._shaping:
            await self.hosts[host].call("tc", "qdisc", "replace", "dev", "eth0", "root", *shape.split())

    async def unlimit(self, host: str) -> int | None:
        """Undo ``limit``, and return the number of packets delayed or dropped, or None if there was no limit."""
        async with self._shaping:
            response = json.loads(await self.hosts[host].call("tc", "-j", "-s", "qdisc", "show", "dev", "eth0"))
            shapes = [one for one in response if one["kind"] == "tbf"]
            if shapes:
                await self.hosts[host].call("tc", "qdisc", "del", "dev", "eth0", "root")
        return sum(int(one["overlimits"] + one["drops"]) for one in shapes) if shapes else None

    async def plug(self, host: str, *, is_in: bool) -> bool:
        """Set a host's interface up or down, and return whether the change took effect."""
        await self.hosts[host].call("ip", "link", "set", "eth0", "up" if is_in else "down")
        response = json.loads(await self.hosts[host].call("ip", "-j", "link", "show", "eth0"))
        return ("UP" in response[0]["flags"]) == is_in
