"""Soft state that nodes whisper to each other. Nobody leads, votes or loses a lease by it."""

from __future__ import annotations

from ringraft.api.server import responses
from ringraft.api.server.call import Call, Reply
from ringraft.api.server.responses import COUNT, NUMBER, TEXT, TEXT_OR_NULL, listed, shape
from ringraft.api.server.route import Answer, Route
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem
from ringraft.gossip.wire import MESSAGE, BadGossip, parse


async def exchange(call: Call) -> Reply:
    """Take what another node says, and answer with what it lacks.

    A worker's credential speaks for that node only; a peer's may pass on what others said.
    """
    call.principal.check_node(call.body["sender"])
    try:
        message = parse(call.body)
    except BadGossip as error:
        raise Problem("invalid_field", str(error)) from None
    own = call.node.identity.cluster_id
    if message.cluster_id is not None and own is not None and message.cluster_id != own:
        raise Problem("conflict", f"{message.sender} is of cluster {message.cluster_id}, this is {own}")
    return Reply(call.node.gossip.receive(message, relays=call.principal.role is not Role.WORKER))


async def peers(call: Call) -> Reply:
    """Whose words are known here, how old they are, and which promoted models those nodes have."""
    return Reply({"items": call.node.gossip.peers()})


def routes() -> list[Route]:
    """The rows of gossip."""
    held = shape({"config": TEXT, "version": COUNT, "sha256": TEXT})
    row = shape({"node_id": TEXT, "incarnation": COUNT, "sequence": COUNT, "age_s": NUMBER, "models": listed(held)})
    row_example = {"node_id": "w1", "incarnation": 3, "sequence": 12, "age_s": 4.2,
                   "models": [{"config": "hex8_2p", "version": 4, "sha256": "0f" * 32}]}  # fmt: skip
    answer = shape(
        {"cluster_id": TEXT_OR_NULL, "sender": TEXT, "incarnation": COUNT},
        optional={
            "versions": responses.MAP,
            "complete": responses.FLAG,
            "want": listed(TEXT),
            "entries": listed(responses.MAP),
        },
    )
    example = {"cluster_id": "c-1f2e3d4c5b6a7980", "sender": "n1", "incarnation": 3, "want": ["w1"]}
    return [
        Route("POST", "/gossip", exchange, (Role.PEER, Role.WORKER), "Exchange soft state", "nodes",
              answers=[Answer(200, "What the sender lacks, and what it is asked for.", answer, example)],
              problems=("conflict",), body=MESSAGE, is_local=True,
              body_example={"sender": "w1", "incarnation": 3, "versions": {"w1": [3, 12]}}),
        Route("GET", "/gossip/peers", peers, (Role.READER,), "Whose soft state is known here", "nodes", is_local=True,
              answers=[Answer(200, "Sorted by id.", shape({"items": listed(row)}), {"items": [row_example]})]),
    ]  # fmt: skip
