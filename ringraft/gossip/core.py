"""Push-pull gossip of soft state, as a pure state machine: messages and ticks in, messages out.

Each node owns one entry, versioned by (incarnation, sequence). Changes spread by rumour mongering: a node sends the
versions that it learned recently to a few random peers, which request the entries that they lack. A rumour is sent a
fixed number of times; stopping early when peers already knew it left out one of 200 simulated nodes. Anti-entropy
repairs what rumours miss: at each interval a hash of all versions is compared with a few peers, and if it differs the
differing entries are exchanged in both directions.

A change is published within a fraction of a second, batched with other changes. Load, files and speeds change
constantly, so they are published once per interval.

In a large cluster only the voters spread entries, and none quickly. Each worker is a *leaf*: it gives its entry to one
voter in exchange for the voters' own, so its cost does not depend on the cluster's size.

An entry is ignored if its node is not a member, if its incarnation differs from the membership's, or if it is too
large.
"""

from __future__ import annotations

import hashlib
import math
import random
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from ringraft.gossip.wire import (
    AGE_S_MAX,
    ENTRY_BYTES_MAX,
    LOAD,
    SEQUENCE_MAX,
    Entry,
    Message,
    Version,
    content_bytes,
    dump,
    file_tag,
    models_in,
)
from ringraft.responses.cluster import GossipPeer

QUICK_S: Final = 0.2
"""Time for which a change waits to be batched with others."""

MEDIUM_NODES: Final = 10
MEDIUM_FACTOR: Final = 2
"""With ``MEDIUM_NODES`` or more nodes, the gossip interval is multiplied by this factor."""

LARGE_PACES: Final = 10
"""In a large cluster the gossip interval is at least this many intervals of the workers' heartbeats."""

JITTER: Final = 0.2
"""Intervals vary by this share, so that nodes started together do not stay in step."""

FRAME_BYTES: Final = 1024
"""Safety margin in the size of a message."""


@dataclass(frozen=True, slots=True)
class Send:
    """A request to send ``message`` to the node ``to``. Pass the response to ``answered``."""

    to: str
    message: Message


@dataclass(slots=True)
class StoredEntry:
    """One node's gossip entry as stored here, with its age and size."""

    entry: Entry
    published_s: float
    """Time at which the owner published the entry, on this node's clock."""
    bytes: int


@dataclass(slots=True)
class _Rumour:
    """A change that is still being spread."""

    left: int
    is_quick: bool


@dataclass(slots=True)
class Counters:
    """Gossip counters."""

    sent: int = 0
    received: int = 0
    learned: int = 0
    """The number of received entries that were newer than the local copy."""
    repairs: int = 0
    """Entries that rumours missed and anti-entropy repaired."""
    refused: int = 0
    """Ignored entries: from unknown nodes, of another incarnation, or too large."""
    disputed: int = 0
    """Times that a peer held a newer version of this node's entry than this node had published."""


@dataclass(slots=True)
class Gossip:
    """One node's copy of the cluster's soft state."""

    node_id: str
    incarnation: int
    rng: random.Random
    cluster_id: str | None = None
    interval_s: float = 30.0
    fanout: int = 3
    message_bytes_max: int = 1024 * 1024
    pace_s: float = 0.0
    """Above 0 in a large cluster; see ``membership.pace``."""
    figures: Counters = field(default_factory=Counters)
    _sequence: int = 0
    _entries: dict[str, StoredEntry] = field(default_factory=dict)
    _members: dict[str, int] = field(default_factory=dict)
    _rumours: dict[str, _Rumour] = field(default_factory=dict)
    _rumours_sent_s: float = -math.inf
    """Time at which rumours were last sent."""
    _sync_s: float = -math.inf
    _refresh_s: float = -math.inf
    _awaited: dict[str, frozenset[str]] = field(default_factory=dict)
    _repairing: set[str] = field(default_factory=set)
    """Nodes whose entries anti-entropy found missing here."""
    _summary: str | None = None

    # Queries.

    def entries(self) -> Mapping[str, StoredEntry]:
        """Return the entries by node id, including this node's."""
        return self._entries

    def content(self, node_id: str) -> Mapping[str, Any]:
        """Return a node's published state. Empty if none has arrived."""
        stored = self._entries.get(node_id)
        return stored.entry.content if stored is not None else {}

    def holders(self, sha256: str) -> list[str]:
        """Return the sorted ids of the nodes that advertise a file."""

        def has(content: Mapping[str, Any]) -> bool:
            return file_tag(sha256) in content.get("files", ()) or any(
                advertised.endswith(sha256) for advertised in content.get("models", {}).values()
            )

        return sorted(node_id for node_id, stored in self._entries.items() if has(stored.entry.content))

    def peers(self, now_s: float) -> list[GossipPeer]:
        """Return the rows of ``/gossip/peers``."""
        return [
            {
                "node_id": node_id,
                "incarnation": stored.entry.version.incarnation,
                "sequence": stored.entry.version.sequence,
                "age_s": round(max(0.0, now_s - stored.published_s), 3),
                "models": [
                    {"config": one.config, "version": one.version, "sha256": one.sha256}
                    for one in models_in(stored.entry.content)
                ],
            }
            for node_id, stored in sorted(self._entries.items())
        ]

    def staleness_s(self, now_s: float) -> float:
        """Age of the oldest entry of another node."""
        return max(
            (now_s - stored.published_s for n, stored in self._entries.items() if n != self.node_id), default=0.0
        )

    @property
    def is_large(self) -> bool:
        return self.pace_s > 0

    @property
    def period_s(self) -> float:
        """The gossip interval, which is longer in a cluster of ``MEDIUM_NODES`` or more."""
        factor = MEDIUM_FACTOR if self.is_large or len(self._members) >= MEDIUM_NODES else 1
        return max(factor * self.interval_s, LARGE_PACES * self.pace_s)

    # Inputs.

    def set_members(self, members: Mapping[str, int], now_s: float) -> None:
        """Set the members and their incarnations. An incarnation of 0 is unknown."""
        if members == self._members:
            return
        changed = {n for n, incarnation in members.items() if self._members.get(n) != incarnation}
        self._members = dict(members)
        for node_id in [
            n for n, stored in self._entries.items() if n != self.node_id and not self._is_from_member(stored.entry)
        ]:
            del self._entries[node_id]
            self._rumours.pop(node_id, None)
            self._repairing.discard(node_id)
            self._summary = None
        if changed - {self.node_id} and not self.is_large:
            # Entries that were ignored before may be valid now.
            self._sync_s = min(self._sync_s, now_s + QUICK_S)

    def add_member(self, node_id: str, incarnation: int) -> None:
        """Accept a member's entry before the next ``set_members``."""
        self._members[node_id] = incarnation

    def raise_incarnation(self, incarnation: int, now_s: float) -> None:
        """Raise this node's incarnation."""
        assert incarnation > self.incarnation
        self.incarnation, self._sequence = incarnation, 0
        stored = self._entries.get(self.node_id)
        if stored is not None:
            self._publish(stored.entry.content, now_s, is_quick=True)

    def publish(self, content: Mapping[str, Any], now_s: float, *, is_urgent: bool = False) -> None:
        """Publish this node's state. Changes go out within ``QUICK_S``, but load figures once per gossip interval.

        If the state exceeds ``ENTRY_BYTES_MAX``, fields are dropped, ``files`` first.
        """
        content = _trim_to_limit(content)
        stored = self._entries.get(self.node_id)
        has_changed = is_urgent or stored is None or _without_load(stored.entry.content) != _without_load(content)
        if has_changed or now_s >= self._refresh_s:
            self._refresh_s = now_s + self._jittered(self.period_s)
            self._publish(content, now_s, is_quick=has_changed)

    def tick(self, now_s: float, reachable: Sequence[str]) -> list[Send]:
        """Return the messages that are due. ``reachable`` are the reachable peers. Call this a few times a second."""
        sends = []
        if self._rumours and now_s >= self._rumours_sent_s + self._rumour_delay_s():
            sends += self._send_rumours(now_s, reachable)
        if now_s >= self._sync_s and reachable:
            self._sync_s = now_s + self._jittered(self.period_s)
            message = self._message(summary=self.summary())
            sends += [Send(peer, message) for peer in self._sample(reachable)]
        self.figures.sent += len(sends)
        return sends

    def tick_as_leaf(self, now_s: float, voters: Sequence[str]) -> list[Send]:
        """Like ``tick``, for a worker of a large cluster. It sends one message for each version of its own entry."""
        if self.node_id not in self._rumours or not voters:
            return []
        self._rumours.clear()
        message = self._message(want=tuple(voters))
        self.figures.sent += 1
        return [Send(self.rng.choice(voters), replace(message, entries=self._packed([self.node_id], message, now_s)))]

    def receive(self, message: Message, now_s: float, *, relays: bool = True) -> Message:
        """Process a message and return the response.

        If ``relays`` is True, the sender may forward other nodes' entries.
        """
        self.figures.received += 1
        self._merge(message.entries, now_s, only=None if relays else message.sender)
        if message.summary is not None:
            if message.summary == self.summary():
                return self._message()
            return self._message(versions=self._versions(), complete=True)
        if message.complete or not message.versions:
            return self._difference(message, now_s, {}, relays=relays)
        rumours = {n: self._entries[n].entry.version for n in self._rumours if n not in message.versions}
        return self._difference(message, now_s, rumours, relays=relays)

    def answered(self, peer: str, answer: Message, now_s: float, *, relays: bool = True) -> list[Send]:
        """Process a peer's response and return the follow-up messages.

        If ``relays`` is True, the peer may forward other nodes' entries.
        """
        self.figures.received += 1
        answer = replace(answer, sender=peer)
        taken = self._merge(answer.entries, now_s, only=None if relays else peer)
        awaited = self._awaited.pop(peer, frozenset())
        if taken and awaited - {entry.node_id for entry in answer.entries}:
            # The peer has more entries than fit in one message.
            self._sync_s = min(self._sync_s, now_s + QUICK_S)
        if not answer.versions and not answer.want:
            return []
        following = self._difference(answer, now_s, {}, relays=relays)
        if not following.want and not following.entries:
            return []
        if following.want:
            self._awaited[peer] = frozenset(following.want)
        self.figures.sent += 1
        return [Send(peer, following)]

    def failed(self, peer: str) -> None:
        """Record that ``peer`` did not respond."""
        self._awaited.pop(peer, None)

    def summary(self) -> str:
        """Return a hash of the versions of all stored entries."""
        if self._summary is None:
            lines = (f"{n}/{v.incarnation}/{v.sequence}" for n, v in sorted(self._versions().items()))
            self._summary = hashlib.sha256("\n".join(lines).encode()).hexdigest()[:32]
        return self._summary

    # Internals.

    def _versions(self) -> dict[str, Version]:
        return {node_id: stored.entry.version for node_id, stored in self._entries.items()}

    def _message(self, **parts: Any) -> Message:
        return Message(self.node_id, self.incarnation, self.cluster_id, **parts)

    def _jittered(self, seconds: float) -> float:
        return seconds * (1 + JITTER * (self.rng.random() - 0.5))

    def _rumour_delay_s(self) -> float:
        """Return the delay between rounds of rumour mongering.

        It is short while a state change is spreading. For periodic load updates, all rounds fit in one gossip interval.
        """
        if not self.is_large and any(rumour.is_quick for rumour in self._rumours.values()):
            return QUICK_S
        return self.period_s / (2 * math.ceil(math.log2(len(self._members) + 2)))

    def _rumour_rounds(self) -> int:
        """Return the number of rounds for which a rumour is sent: about as many as it needs to reach all nodes.

        A rumour misses a node with a probability of about exp(-rounds * fanout).
        """
        return max(2, math.ceil(math.log(len(self._members) + 1, self.fanout + 1)))

    def _sample(self, reachable: Sequence[str]) -> list[str]:
        return self.rng.sample(list(reachable), min(self.fanout, len(reachable)))

    def _is_from_member(self, entry: Entry) -> bool:
        """Return True if the entry is from another member and has that member's incarnation, if one is known."""
        known = self._members.get(entry.node_id)
        return known is not None and known in (0, entry.version.incarnation) and entry.node_id != self.node_id

    def _publish(self, content: Mapping[str, Any], now_s: float, *, is_quick: bool) -> None:
        self._sequence = min(self._sequence + 1, SEQUENCE_MAX)
        entry = Entry(self.node_id, Version(self.incarnation, self._sequence), dict(content))
        self._store(entry, now_s, is_quick=is_quick)

    def _store(self, entry: Entry, now_s: float, *, is_quick: bool) -> None:
        self._entries[entry.node_id] = StoredEntry(entry, now_s - entry.age_s, content_bytes(entry.content))
        self._summary = None
        if not self._rumours:
            self._rumours_sent_s = now_s  # The batching delay starts now.
        self._rumours[entry.node_id] = _Rumour(self._rumour_rounds(), is_quick)

    def _merge(self, entries: Iterable[Entry], now_s: float, *, only: str | None) -> int:
        """Store the entries that are newer, and return their number. With ``only``, accept just that node's entry."""
        taken = 0
        for entry in entries:
            if only not in (None, entry.node_id):
                continue
            if entry.node_id == self.node_id:
                self._dispute(entry.version, now_s)
                continue
            stored = self._entries.get(entry.node_id)
            if stored is not None and entry.version <= stored.entry.version:
                continue
            if not self._is_from_member(entry) or content_bytes(entry.content) > ENTRY_BYTES_MAX:
                self.figures.refused += 1
                continue
            has_changed = stored is None or _without_load(stored.entry.content) != _without_load(entry.content)
            self._store(replace(entry, age_s=min(entry.age_s, AGE_S_MAX)), now_s, is_quick=has_changed)
            taken += 1
            self.figures.repairs += entry.node_id in self._repairing
            self._repairing.discard(entry.node_id)
        self.figures.learned += taken
        return taken

    def _dispute(self, version: Version, now_s: float) -> None:
        """Refute a version of this node's entry that it never published, by publishing a higher one."""
        stored = self._entries.get(self.node_id)
        if stored is None or version.incarnation != self.incarnation or version.sequence <= self._sequence:
            return
        self.figures.disputed += 1
        self._sequence = min(version.sequence, SEQUENCE_MAX - 1)
        self._publish(stored.entry.content, now_s, is_quick=True)

    def _difference(self, message: Message, now_s: float, rumours: Mapping[str, Version], *, relays: bool) -> Message:
        """Build the response: the entries that the sender lacks, and those to request from it."""
        want, give = [], list(dict.fromkeys(n for n in message.want if n in self._entries))
        for node_id, version in message.versions.items():
            stored = self._entries.get(node_id)
            if node_id == self.node_id:
                if relays:
                    self._dispute(version, now_s)
                stored = self._entries.get(node_id)
                if stored is not None and stored.entry.version > version:
                    give.append(node_id)
            elif stored is not None and stored.entry.version >= version:
                if stored.entry.version > version:
                    give.append(node_id)
            elif (relays or node_id == message.sender) and self._is_from_member(Entry(node_id, version, {})):
                want.append(node_id)
        if message.complete:
            self._repairing.update(want)
            give += [n for n in self._entries if n not in message.versions and n != message.sender]
        answer = self._message(want=tuple(want), versions=dict(rumours))
        return replace(answer, entries=self._packed(give, answer, now_s))

    def _packed(self, wanted: Collection[str], beside: Message, now_s: float) -> tuple[Entry, ...]:
        """Return as many of the wanted entries as fit in the message."""
        room = self.message_bytes_max - len(dump(beside)) - FRAME_BYTES
        packed = []
        for node_id in dict.fromkeys(wanted):
            stored = self._entries[node_id]
            room -= stored.bytes + 160  # the id and the numbers around the content
            if room < 0:
                break
            packed.append(replace(stored.entry, age_s=min(AGE_S_MAX, max(0.0, now_s - stored.published_s))))
        return tuple(packed)

    def _send_rumours(self, now_s: float, reachable: Sequence[str]) -> list[Send]:
        self._rumours_sent_s = now_s
        if not reachable:
            return []
        message = self._message(versions={n: self._entries[n].entry.version for n in self._rumours})
        for node_id, rumour in list(self._rumours.items()):
            rumour.left -= 1
            if rumour.left <= 0:
                del self._rumours[node_id]
        return [Send(peer, message) for peer in self._sample(reachable)]


def _without_load(content: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in content.items() if name not in LOAD and value}


def _trim_to_limit(content: Mapping[str, Any]) -> dict[str, Any]:
    """Drop fields until a node's state is at most ``ENTRY_BYTES_MAX``: files first, then models, and so on."""
    found = {name: value for name, value in content.items() if value}
    for name in ("files", "models", "speeds", "gpus", "resources", "addresses"):
        if content_bytes(found) <= ENTRY_BYTES_MAX:
            break
        found.pop(name, None)
    return found
