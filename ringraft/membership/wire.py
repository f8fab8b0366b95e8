"""The JSON of heartbeats and their responses, with its limits. Unknown fields are ignored."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Annotated, Any, TypeVar

import msgspec
from msgspec import Meta, Struct, field
from msgspec.structs import asdict

from ringraft.base.address import split_address
from ringraft.base.schema import INTEGER_MAX
from ringraft.membership.base import Member, MemberState, Report
from ringraft.membership.pace import Advice
from ringraft.membership.table import Holder
from ringraft.tls.trust import AUTHORITIES_MAX, PEM_CHARS_MAX

TEXT_MAX = 256
ADDRESSES_MAX = 16
ROLES_MAX = 8
GPUS_MAX = 64
RESOURCES_MAX = 64
HEARD_MAX = 1000
MEMBERS_MAX = 8192
BRIEF_VIEW = "~"
"""A ``view`` that starts with this lets a large cluster answer with its voters alone. No node id does."""

_Text = Annotated[str, Meta(max_length=TEXT_MAX)]
_Count = Annotated[int, Meta(ge=0, le=INTEGER_MAX)]
_Seconds = Annotated[float, Meta(ge=0, le=INTEGER_MAX)]
_Pem = Annotated[str, Meta(max_length=PEM_CHARS_MAX)]
_Message = TypeVar("_Message")


class BadHeartbeat(ValueError):
    """A malformed heartbeat or response. The message names the field."""


class _Node(Struct, frozen=True, kw_only=True):
    """The fields that ``Member`` and ``Report`` share."""

    node_id: _Text
    incarnation: _Count
    roles: Annotated[tuple[_Text, ...], Meta(max_length=ROLES_MAX)]
    addresses: Annotated[tuple[_Text, ...], Meta(max_length=ADDRESSES_MAX)]
    version: _Text
    resources: Annotated[dict[str, Any], Meta(max_length=RESOURCES_MAX)]
    gpus: Annotated[tuple[Any, ...], Meta(max_length=GPUS_MAX)]
    relay: _Text = ""


class _Member(_Node, frozen=True, kw_only=True):
    state: MemberState
    last_seen_s: _Seconds | None = None


class _Report(_Node, frozen=True, kw_only=True):
    data_id: _Text
    left: bool = False
    priority: _Count | None = None
    applied_index: _Count | None = None
    swim: _Text = ""

    def report(self) -> Report:
        return Report(**{name: getattr(self, name) for name in _Report.__struct_fields__})


class _Heard(_Report, frozen=True, kw_only=True):
    age_s: _Seconds


class _Heartbeat(_Report, frozen=True, kw_only=True):
    cluster_id: _Text | None = None
    view: _Text | None = None
    heard: Annotated[tuple[_Heard, ...], Meta(max_length=HEARD_MAX)]


class _Holder(Struct, frozen=True):
    address: _Text
    silent_s: _Seconds


@dataclass(frozen=True, slots=True)
class Heartbeat:
    """One heartbeat as received."""

    cluster_id: str | None
    report: Report
    view: str | None
    """The tag of the member list that a worker has. None from a voter."""
    heard: tuple[tuple[Report, float], ...]
    """The reports that a voter passes on, with their ages in seconds."""


class Answer(Struct, frozen=True, kw_only=True):
    """A voter's response to a heartbeat."""

    accepted: bool = False
    reason: _Text | None = None
    known_incarnation: _Count
    cluster_id: _Text | None = None
    founding_id: _Text | None = None
    """Distinguishes clusters with the same id. None before bootstrap."""
    node_id: _Text
    leader_id: _Text | None = None
    leader_url: _Text | None = None
    term: _Count = 0
    view: _Text
    """A version tag of the member list."""
    membership_mode: _Text | None = None
    """The cluster's membership mode, or None if the responder does not know it."""
    swim: _Text = ""
    """The responder's SWIM address."""
    authorities: Annotated[tuple[_Pem, ...], Meta(max_length=AUTHORITIES_MAX)] = ()
    """The certificates of the authorities that the responder trusts. Sent with ``members``."""
    hop_key: _Text | None = None
    """For a worker with a token: its key for the voters' signatures, in hex."""
    pace_s: _Seconds = 0.0
    lease_s: _Seconds = 0.0
    models_tag: _Text | None = None
    _members: Annotated[tuple[_Member, ...], Meta(max_length=MEMBERS_MAX)] | None = field(default=None, name="members")
    _voters: Annotated[tuple[_Text, ...], Meta(max_length=MEMBERS_MAX)] = field(default=(), name="voters")
    _report: _Report | None = field(default=None, name="report")
    _holder: _Holder | None = field(default=None, name="holder")

    def __repr__(self) -> str:
        """Leave out ``hop_key``."""
        return f"Answer(node_id={self.node_id!r}, accepted={self.accepted}, reason={self.reason!r})"

    @property
    def members(self) -> tuple[Member, ...] | None:
        """None if the heartbeat's ``view`` is current."""
        return None if self._members is None else tuple(Member(**asdict(member)) for member in self._members)

    @property
    def voters(self) -> tuple[str, ...]:
        """The valid addresses of the voters in the Raft log. Sent with ``members``."""
        found = []
        for address in self._voters:
            with suppress(ValueError):
                split_address(address)
                found.append(address)
        return tuple(found)

    @property
    def report(self) -> Report | None:
        """The responding voter's own report. Only voters get it."""
        return None if self._report is None else self._report.report()

    @property
    def holder(self) -> Holder | None:
        """If the reason is ``node_id_in_use``: the running node that has the id."""
        return None if self._holder is None else Holder(**asdict(self._holder))

    @property
    def advice(self) -> Advice:
        return Advice(self.pace_s, self.lease_s, self.models_tag)


def parse_heartbeat(body: Mapping[str, Any]) -> Heartbeat:
    """Read a heartbeat. Raises BadHeartbeat."""
    beat = _convert(body, _Heartbeat)
    heard = tuple((other.report(), other.age_s) for other in beat.heard)
    return Heartbeat(beat.cluster_id, beat.report(), beat.view, heard)


def parse_answer(body: Mapping[str, Any]) -> Answer:
    """Read the answer to a heartbeat. Raises BadHeartbeat."""
    return _convert(body, Answer)


def _convert(body: Mapping[str, Any], kind: type[_Message]) -> _Message:
    try:
        return msgspec.convert(body, kind)
    except msgspec.ValidationError as error:
        raise BadHeartbeat(str(error)) from None


def report_fields(report: Report) -> dict[str, Any]:
    """Return a node's report as a JSON object."""
    return {
        "node_id": report.node_id,
        "data_id": report.data_id,
        "incarnation": report.incarnation,
        "roles": list(report.roles),
        "addresses": list(report.addresses),
        "version": report.version,
        "resources": dict(report.resources),
        "gpus": list(report.gpus),
        "left": report.left,
        "priority": report.priority,
        "applied_index": report.applied_index,
        "swim": report.swim,
        "relay": report.relay,
    }


def heartbeat_body(
    cluster_id: str | None, report: Report, view: str | None, heard: Sequence[tuple[Report, float]]
) -> dict[str, Any]:
    """Return a heartbeat as a JSON object."""
    return {
        "cluster_id": cluster_id,
        **report_fields(report),
        "view": view,
        "heard": [{**report_fields(other), "age_s": round(age_s, 3)} for other, age_s in heard],
    }


def member_fields(member: Member) -> dict[str, Any]:
    """Return a member as JSON, for a worker's member list."""
    return {**member.view(), "relay": member.relay}
