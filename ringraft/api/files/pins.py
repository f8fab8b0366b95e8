"""Files that somebody wants to keep, whatever their age."""

from __future__ import annotations

from heapq import nsmallest
from typing import Any

from ringraft.api.files.routes import EXAMPLE, SHA256
from ringraft.api.server.call import Call, Reply
from ringraft.api.server.forward import Passed
from ringraft.api.server.responses import AT, TEXT, TEXT_OR_NULL, page, shape, word
from ringraft.api.server.route import Answer, Consistency, Route
from ringraft.api.server.verbs import Verb
from ringraft.api.work.routes import PAGE_DEFAULT, PAGE_MAX
from ringraft.auth.principals import Principal, Role
from ringraft.base.schema import Checker, Field, Integer, Object, String
from ringraft.state.commands import Op, PinFile, UnpinFile
from ringraft.state.decide.file import NOTE_CHARS_MAX
from ringraft.state.view import rfc3339

Body = dict[str, Any]

FILE = Field(SHA256.type, "The content's SHA-256.", required=True)
PIN = Object({"sha256": FILE, "note": Field(String(NOTE_CHARS_MAX), "What it is, for people.")})
UNPIN = Object({"sha256": FILE})


def _pin(body: Body, principal: Principal) -> Op:
    return PinFile(bytes.fromhex(body["sha256"]), body.get("note") or "", principal.name)


def _unpin(body: Body, _principal: Principal) -> Op:
    return UnpinFile(bytes.fromhex(body["sha256"]))


def _as_is(value: Body, _items: object, _body: Body) -> Body:
    return value


VERBS = {
    "pin": Verb("pin", Role.SUBMITTER, True, False, Checker(PIN), _pin, _as_is),
    "unpin": Verb("unpin", Role.SUBMITTER, True, False, Checker(UNPIN), _unpin, _as_is),
}


async def change(call: Call) -> Reply:
    """Pin or unpin a file."""
    assert call.route is not None
    verb = VERBS[call.route.path.rpartition("/")[2]]
    passed = Passed("POST", call.route.path, {}, call.body)
    outcome = await call.service.outcome(call, call.command(verb, verb.build(call.body, call.principal)), passed, verb)
    if isinstance(outcome, Reply):
        return outcome
    return Reply({"status": outcome.value["status"], "sha256": call.body["sha256"]})


async def pins(call: Call) -> Reply:
    """A page of the pins, by file."""
    cursor, limit = call.query.get("cursor"), call.query.get("limit", PAGE_DEFAULT)
    after = b"" if cursor is None else bytes.fromhex(cursor)
    kept = call.node.replica.machine.tables.pins
    found = nsmallest(limit + 1, (sha256 for sha256 in kept if sha256 > after))
    rows = [
        {"sha256": one.hex(), "note": kept[one].note or None, "by": kept[one].by, "at": rfc3339(kept[one].at_wall_ms)}
        for one in found[:limit]
    ]
    return Reply({"items": rows, "next_cursor": rows[-1]["sha256"] if len(found) > limit else None})


def routes() -> list[Route]:
    """The rows of pins."""
    example = {"sha256": EXAMPLE, "note": "the best of May", "by": "admin", "at": AT}

    def one(name: str, summary: str, body: Object, *problems: str) -> Route:
        done = {"status": f"{name}ned", "sha256": EXAMPLE}
        return Route("POST", f"/data/{name}", change, (Role.SUBMITTER,), summary, "data", writes=True, body=body,
                     answers=[Answer(200, "It is so in the log.", shape({"status": word(f"{name}ned"), "sha256": TEXT}),
                                     done)],
                     problems=(*problems, "idempotency_mismatch", "queue_full"),
                     body_example={"sha256": EXAMPLE})  # fmt: skip

    return [
        Route("GET", "/data/pins", pins, (Role.READER,), "Files that stay", "data", consistency=Consistency.STALE,
              answers=[Answer(200, "A page, by SHA-256.",
                              page(shape({"sha256": TEXT, "note": TEXT_OR_NULL, "by": TEXT, "at": TEXT})),
                              {"items": [example], "next_cursor": None})],
              query={"limit": Field(Integer(1, PAGE_MAX), f"How many; {PAGE_DEFAULT} when left out."),
                     "cursor": Field(SHA256.type, "`next_cursor` of the page before.")}),
        one("pin", "Keep a file, whatever its age", PIN, "conflict"),
        one("unpin", "Let a file go when nothing else keeps it", UNPIN, "not_found"),
    ]  # fmt: skip
