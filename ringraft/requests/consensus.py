"""Requests about the Raft log, its voters and elections."""

from typing import Annotated

from ringraft.base.schema import NODE_ID, Array, Boolean, Field, Integer, Number, String
from ringraft.bounds import VOTERS_MAX
from ringraft.requests.base import PAGE_DEFAULT, PageSize, Request

CATCH_UP_S_MAX = 60
ADDRESS_CHARS_MAX = 261
"""The length limit of an address: the longest host name, a colon and a port."""
PORT_PATTERN = r"([1-9][0-9]{0,3}|[1-5][0-9]{4}|6[0-4][0-9]{3}|65[0-4][0-9]{2}|655[0-2][0-9]|6553[0-5])"
ADDRESS_PATTERN = rf"^(\[[0-9A-Fa-f:.]+\]|[A-Za-z0-9][A-Za-z0-9._-]*):{PORT_PATTERN}$"
ADDRESS = String(ADDRESS_CHARS_MAX, 3, ADDRESS_PATTERN, "host:port, with a port from 1 to 65535")

CatchUp = Annotated[
    float | None,
    Field(Number(0, CATCH_UP_S_MAX), "Wait up to this many seconds for the voters to catch up.", refers=True),
]
Sender = Annotated[str, Field(NODE_ID, "The sender.")]
Priority = Annotated[int, Field(Integer(0, 1000), "The sender's priority.")]


class DigestQuery(Request):
    index: Annotated[int | None, Field(Integer(), "Wait for this index.", refers=True)] = None


class LogQuery(Request):
    from_: Annotated[int | None, Field(Integer(0), "The first index to return.")] = None
    limit: PageSize = PAGE_DEFAULT


class NewMember(Request):
    address: Annotated[str, Field(ADDRESS, "The node's address.")]


class AdditionQuery(Request):
    wait_s: CatchUp = None


class RemovalQuery(Request):
    confirm: Annotated[
        str | None,
        Field(
            String(ADDRESS_CHARS_MAX),
            "The cluster id from /status. It guards against removing a voter from the wrong cluster.",
        ),
    ] = None
    force: Annotated[bool, Field(Boolean(), "Do not wait for the copying. What only this voter has is lost.")] = False
    wait_s: CatchUp = None


class Handover(Request):
    sources: Annotated[list[str], Field(Array(NODE_ID, VOTERS_MAX), "The voters to copy from.")]
    keepers: Annotated[list[str], Field(Array(NODE_ID, VOTERS_MAX), "The voters whose copies of files count.")]


class NewElection(Request):
    reason: Annotated[str, Field(String(256), "A note for the node's log.")] = ""


class LeaderTransfer(Request):
    to: Annotated[str, Field(NODE_ID, "A voter.")]


class VoteRequest(Request):
    holder: Sender
    priority: Priority
    ttl_s: Annotated[float, Field(Number(0.1, 3600.0), "The lease duration.")]


class LeaderAnnouncement(Request):
    holder: Sender
    priority: Priority
    epoch: Annotated[int, Field(Integer(1, 1 << 50), "The epoch (election number) of the sender's leader lease.")]


class VoterHeartbeat(Request):
    node_id: Sender
    priority: Priority
