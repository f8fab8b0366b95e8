"""Routes that add, list, remove and test the receivers of notifications.

A URL is a credential. It arrives in a request's body, and leaves only in the list for an administrator.
"""

from __future__ import annotations

import asyncio
import re
from contextlib import suppress
from typing import cast

from ringraft.api.server.leader import at_leader, commit
from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.api.server.verbs import Verb
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem, problem_from_faults
from ringraft.base.schema import Checker, Fault
from ringraft.consensus.base import ProposalError
from ringraft.duties.notify import sending
from ringraft.duties.notify.delivery import send_to
from ringraft.duties.notify.sealing import Address, Seal
from ringraft.problems.receivers import fault_of
from ringraft.requests.admin import NewReceiver, OfReceiver, ReceiversQuery, TestMessage
from ringraft.requests.topics import TOPICS, link
from ringraft.responses.admin import (
    FailingReceiver,
    NotifyStatus,
    Receiver,
    ReceiverAdded,
    ReceiverRemoved,
    ReceiverResumed,
    TestDelivery,
)
from ringraft.responses.parts import Items
from ringraft.state.commands import RecordDelivery, RemoveReceiver, SetReceiver
from ringraft.state.model import Command
from ringraft.state.notices.decide import waiting_for
from ringraft.state.records import ReceiverRecord
from ringraft.state.tables import Tables
from ringraft.state.view import rfc3339

ID_DIGITS = 6
COMMIT_S = 1.0
"""The part of a request's time that is kept for the write after Apprise has run."""
TEST_TEXT = "This receiver works. It gets these topics: {}."

ADD, REMOVE = NewReceiver.schema(), OfReceiver.schema()
ADDED = Verb("notify/add", Role.ADMIN, True, False, Checker(ADD))
REMOVED = Verb("notify/remove", Role.ADMIN, True, False, Checker(REMOVE))
RESUMED = Verb("notify/resume", Role.ADMIN, True, False, Checker(REMOVE))


def _seal(call: Call) -> Seal:
    return Seal(call.node.settings.auth.keys())


def _tables(call: Call) -> Tables:
    tables: Tables = call.node.replica.machine.tables
    return tables


def _dashboard_url(call: Call) -> str:
    return call.node.settings.notify.dashboard_url or call.node.url


def _find(call: Call, given: str) -> ReceiverRecord | None:
    seal, receivers = _seal(call), _tables(call).receivers
    by_url = (one for one in receivers.values() if (address := seal.open(one.sealed)) and address.url == given)
    return receivers.get(given) or next(by_url, None)


async def add(call: Call) -> ReceiverAdded:
    """Check a URL on the leader, and store it encrypted. Adding it again changes its topics."""
    await at_leader(call)
    asked, seal = call.body_as(NewReceiver), _seal(call)
    url = asked.url.strip()
    try:
        masked = await sending.check(url, max(COMMIT_S, call.left_s() - COMMIT_S))
    except sending.NotSent as refusal:
        raise problem_from_faults([Fault("/url", str(refusal).removeprefix("the URL "))]) from None
    except TimeoutError:
        raise Problem("rate_limited", "the leader is too busy to check the URL in time; raise timeout_s") from None
    known, digest = _find(call, url), seal.digest(url)
    name = known.receiver_id if known else f"{re.split(r'[^a-z0-9]', masked)[0]}-{digest[:ID_DIGITS]}"
    topics = tuple(topic for topic in TOPICS if topic in asked.topics)
    op = SetReceiver(name, seal.close(Address(url, masked)), topics, call.principal.name)
    # The idempotency key's record has a plain hash of the body, against which a password could be guessed.
    return cast(ReceiverAdded, await commit(call, call.command(ADDED, op, {"url": digest, "topics": topics}), ADDED))


async def remove(call: Call) -> ReceiverRemoved:
    await at_leader(call)
    given = call.body_as(OfReceiver).receiver
    known = _find(call, given)
    op = RemoveReceiver(known.receiver_id if known else "")
    return cast(
        ReceiverRemoved, await commit(call, call.command(REMOVED, op, {"receiver": _seal(call).digest(given)}), REMOVED)
    )


async def resume(call: Call) -> ReceiverResumed:
    """End the pause that a restore has begun. Setting a receiver does that."""
    await at_leader(call)
    given = call.body_as(OfReceiver).receiver
    if (known := _find(call, given)) is None:
        raise Problem("not_found", "there is no such receiver: see ringraft notify list")
    op = SetReceiver(known.receiver_id, known.sealed, known.topics, call.principal.name)
    await commit(call, call.command(RESUMED, op, {"receiver": _seal(call).digest(given)}), RESUMED)
    return {"status": "resumed", "id": known.receiver_id}


async def send_test(call: Call) -> Items[TestDelivery]:
    """Send a message from the leader now, and report each receiver's outcome."""
    await at_leader(call)
    receivers = list(_tables(call).receivers.values())
    if given := call.body_as(TestMessage).receiver:
        receivers = list(filter(None, [_find(call, given)]))
        if not receivers:
            raise Problem("not_found", "there is no such receiver: see ringraft notify list")
    return {"items": await asyncio.gather(*(_test_one(call, one) for one in receivers))}


async def _test_one(call: Call, receiver: ReceiverRecord) -> TestDelivery:
    part = ("Test message from ringraft", TEST_TEXT.format(", ".join(receiver.topics)), link(_dashboard_url(call), ""))
    error = await send_to(receiver, _seal(call), [part], "info", max(COMMIT_S, call.left_s() - 2 * COMMIT_S))
    with suppress(ProposalError):
        op = RecordDelivery(receiver.receiver_id, receiver.born, error=error)
        await call.node.replica.submit(Command(op), deadline_s=COMMIT_S)
    return {"id": receiver.receiver_id, "ok": not error, "error": error or None}


async def receivers(call: Call) -> Items[Receiver]:
    tables, seal, reveals = _tables(call), _seal(call), call.query_as(ReceiversQuery).reveal
    rows: list[Receiver] = []
    for name, receiver in sorted(tables.receivers.items()):
        address = seal.open(receiver.sealed)
        rows.append(
            {
                "id": name,
                "url": (address.url if reveals else address.masked) if address else None,
                "topics": list(receiver.topics),
                "waiting": len(waiting_for(tables, receiver)),
                "dropped": receiver.missed,
                "delivered_at": rfc3339(receiver.delivered_wall_ms),
                "is_paused": receiver.is_paused,
                "error": fault_of(receiver) or None,
                "failing_since": rfc3339(receiver.failing_wall_ms),
                "created_at": rfc3339(receiver.created_wall_ms),
                "by": receiver.by,
            }
        )
    return {"items": rows}


async def status(call: Call) -> NotifyStatus:
    """What every reader may know: the receivers that fail or are paused, and why."""
    tables = _tables(call)
    failing: list[FailingReceiver] = [
        {
            "id": name,
            "error": fault_of(one),
            "since": rfc3339(one.failing_wall_ms),
            "waiting": len(waiting_for(tables, one)),
        }
        for name, one in sorted(tables.receivers.items())
        if one.error or one.is_paused
    ]
    return {"receivers": len(tables.receivers), "failing": failing, "dashboard_url": _dashboard_url(call)}


def routes() -> list[Route]:
    name, admin = "json-4c1f09", (Role.ADMIN,)
    keyed = ("idempotency_mismatch", "queue_full", "upgrading")
    return [
        Route("GET", "/notify/list", receivers, admin, "List the receivers of notifications", "events",
              answers=[Answer(200, "`url` is null if it was encrypted with another cluster secret.", Items[Receiver])],
              query=ReceiversQuery.schema(), consistency=Consistency.LINEARIZABLE),
        Route("GET", "/notify/status", status, (Role.READER,), "List the receivers that fail", "events",
              answers=[Answer(200, "`dashboard_url` is the start of the links in this node's messages.", NotifyStatus)],
              consistency=Consistency.STALE),
        Route("POST", "/notify/add", add, admin, "Add a receiver of notifications", "events", writes=True, body=ADD,
              answers=[Answer(200, "The receiver is stored. A URL that was known gets the new topics.", ReceiverAdded)],
              problems=("conflict", "rate_limited", *keyed),
              body_example={"url": "json://localhost:9000/hook", "topics": ["loop_failed"]}),
        Route("POST", "/notify/remove", remove, admin, "Remove a receiver of notifications", "events", writes=True,
              body=REMOVE,
              answers=[Answer(200, "The receiver is removed.", ReceiverRemoved)],
              problems=("not_found", *keyed), body_example={"receiver": name}),
        Route("POST", "/notify/resume", resume, admin, "Resume a receiver after a restore", "events", writes=True,
              body=REMOVE,
              answers=[Answer(200, "The receiver gets the notices that have waited, and all later ones.",
                              ReceiverResumed)],
              problems=("not_found", *keyed), body_example={"receiver": name}),
        Route("POST", "/notify/test", send_test, admin, "Send a test message", "events", writes=True,
              body=TestMessage.schema(),
              answers=[Answer(200, "The outcome for each receiver.", Items[TestDelivery])],
              doc="A receiver must answer within the request's `timeout_s`. Each request sends again.",
              problems=("not_found",), body_example={"receiver": name}),
    ]  # fmt: skip
