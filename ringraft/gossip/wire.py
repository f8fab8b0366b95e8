"""The JSON format of gossip messages, and its limits.

A message is ``{cluster_id, sender, incarnation, summary, versions, complete, want, entries}``. ``summary`` is a hash of
all versions that the sender holds. ``versions`` maps a node id to ``[incarnation, sequence]``, and lists all of them if
``complete`` is set. ``want`` lists the nodes whose entries the sender lacks. A response has the same format.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from ringraft.base.schema import (
    ID,
    INTEGER_MAX,
    NODE_ID,
    Array,
    Boolean,
    Checker,
    Either,
    Field,
    Integer,
    Map,
    Nullable,
    Number,
    Object,
    String,
)

NODES_MAX: Final = 8192
"""Maximum number of nodes in gossip. It equals the membership's limit."""
ENTRY_BYTES_MAX: Final = 16 * 1024
"""Maximum size of one node's entry, which every other node stores."""
SEQUENCE_MAX: Final = 2**52
"""Maximum sequence number. It is low enough that a node can always publish a version above a forged one."""
ADDRESSES_MAX: Final = 8
FILES_MAX: Final = 128
MODELS_MAX: Final = 64
SPEEDS_MAX: Final = 64
RESOURCES_MAX: Final = 64
GPUS_MAX: Final = 64
TEXT_MAX: Final = 256
AGE_S_MAX: Final = 10 * 366 * 86_400

SHA256: Final = re.compile("^[0-9a-f]{64}$")
FIGURE = Either((Nullable(Number(-INTEGER_MAX)), String(TEXT_MAX), Boolean()), "a number, a string, a boolean or null")
CONTENT: Mapping[str, Field] = {
    "resources": Field(Map(FIGURE, RESOURCES_MAX), "The machine's load."),
    "gpus": Field(Array(Map(FIGURE, RESOURCES_MAX), GPUS_MAX), "The machine's GPUs and their load."),
    "addresses": Field(Array(String(TEXT_MAX, 3), ADDRESSES_MAX), "The node's advertised host:port addresses."),
    "files": Field(
        Map(Integer(), FILES_MAX, String(64, 64, SHA256.pattern, "a SHA-256 in hexadecimal")),
        "Sizes of the files that the node holds, each by the SHA-256 of its hash in hexadecimal.",
    ),
    "models": Field(
        Map(String(TEXT_MAX), MODELS_MAX, ID),
        "The current best model that the node holds for each variant, as its version number and SHA-256.",
    ),
    "speeds": Field(Map(Number(), SPEEDS_MAX, ID), "Measured work items per hour in one worker slot, by work type."),
}
"""All fields of an entry's content. There is no field for leadership or votes."""
LOAD: Final = frozenset({"resources", "gpus", "files", "speeds"})
"""Fields that change with every item, and are published once per interval. Other changes are published at once."""

ENTRY = Object(
    {
        "node_id": Field(NODE_ID, required=True),
        "incarnation": Field(Integer(1), required=True),
        "sequence": Field(Integer(1, SEQUENCE_MAX), required=True),
        "age_s": Field(Number(0, AGE_S_MAX), "Seconds since the node published this entry.", required=True),
        **CONTENT,
    }
)
VERSION = Array(Integer(0), 2, 2)
MESSAGE = Object(
    {
        "cluster_id": Field(Nullable(String(TEXT_MAX))),
        "sender": Field(NODE_ID, required=True),
        "incarnation": Field(Integer(1), required=True),
        "summary": Field(Nullable(String(32)), "A hash of the versions of all the sender's gossip entries."),
        "versions": Field(Map(VERSION, NODES_MAX, NODE_ID), "[incarnation, sequence] by node."),
        "complete": Field(Boolean(), "True if `versions` lists every gossip entry that the sender holds."),
        "want": Field(Array(NODE_ID, NODES_MAX), "The nodes whose gossip entries the sender lacks."),
        "entries": Field(Array(ENTRY, NODES_MAX)),
    }
)
CHECKER = Checker(MESSAGE)


class BadGossip(ValueError):
    """A malformed message. The text names the field."""


class Version(NamedTuple):
    """The version of a node's gossip entry. Versions are ordered without using clocks."""

    incarnation: int
    sequence: int


class Model(NamedTuple):
    """A trained model that was promoted to be the best of its variant, and that some node holds."""

    config: str
    version: int
    """The number of the promotion within its variant."""
    sha256: str

    def encode(self) -> str:
        """Return the wire format."""
        return f"{self.version} {self.sha256}"


def file_tag(sha256: str) -> str:
    """The name under which a file is advertised. Untrusted workers get gossip too, and must not learn its hash."""
    return hashlib.sha256(sha256.encode()).hexdigest()


def models_in(content: Mapping[str, Any]) -> Iterator[Model]:
    """Yield the models that a node advertises, skipping malformed ones."""
    for config, text in content.get("models", {}).items():
        version, _, sha256 = text.partition(" ")
        if version.isascii() and version.isdecimal() and SHA256.match(sha256):
            yield Model(config, int(version), sha256)


@dataclass(frozen=True, slots=True)
class Entry:
    """One node's published state."""

    node_id: str
    version: Version
    content: Mapping[str, Any]
    """The published fields. ``CONTENT`` lists the possible ones."""
    age_s: float = 0.0
    """Time since the owner published the entry, excluding transit. A duration needs no synchronised clocks."""

    def fields(self) -> dict[str, Any]:
        """Return the entry as a JSON object."""
        incarnation, sequence = self.version
        return {
            "node_id": self.node_id,
            "incarnation": incarnation,
            "sequence": sequence,
            "age_s": round(self.age_s, 3),
            **self.content,
        }


@dataclass(frozen=True, slots=True)
class Message:
    """A gossip request or response."""

    sender: str
    incarnation: int
    cluster_id: str | None = None
    summary: str | None = None
    versions: Mapping[str, Version] = field(default_factory=dict)
    complete: bool = False
    want: tuple[str, ...] = ()
    entries: tuple[Entry, ...] = ()

    def fields(self) -> dict[str, Any]:
        """Return the JSON object, without empty fields."""
        fields: dict[str, Any] = {"cluster_id": self.cluster_id, "sender": self.sender, "incarnation": self.incarnation}
        if self.summary is not None:
            fields["summary"] = self.summary
        if self.versions or self.complete:
            fields["versions"] = {node_id: list(version) for node_id, version in self.versions.items()}
        if self.complete:
            fields["complete"] = True
        if self.want:
            fields["want"] = list(self.want)
        if self.entries:
            fields["entries"] = [entry.fields() for entry in self.entries]
        return fields


def dump(message: Message) -> bytes:
    """Encode a message."""
    return json.dumps(message.fields(), separators=(",", ":"), allow_nan=False).encode()


def content_bytes(content: Mapping[str, Any]) -> int:
    """Return the encoded size of an entry's content."""
    return len(json.dumps(content, separators=(",", ":")))


def parse(body: Any) -> Message:
    """Validate and decode a peer's message. Raises BadGossip."""
    faults = CHECKER.faults(body)
    if faults:
        raise BadGossip("; ".join(f"{fault.pointer}: {fault.message}" for fault in faults[:3]))
    return Message(
        sender=body["sender"],
        incarnation=body["incarnation"],
        cluster_id=body.get("cluster_id"),
        summary=body.get("summary"),
        versions={node_id: Version(*version) for node_id, version in body.get("versions", {}).items()},
        complete=body.get("complete", False),
        want=tuple(body.get("want", ())),
        entries=tuple(_entry(entry) for entry in body.get("entries", ())),
    )


def _entry(body: Mapping[str, Any]) -> Entry:
    content = {name: body[name] for name in CONTENT if name in body}
    if content_bytes(content) > ENTRY_BYTES_MAX:
        raise BadGossip(f"entries: the entry of {body['node_id']} exceeds {ENTRY_BYTES_MAX} bytes")
    return Entry(body["node_id"], Version(body["incarnation"], body["sequence"]), content, float(body["age_s"]))
