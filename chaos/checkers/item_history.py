"""Splits a history into one history per work item.

Each item is checked on its own. Effects across items become optional events: a claim may grant an item without
reporting it, a group cancel applies to each member, and a finished dependency unblocks an item at some later time.
"""

from __future__ import annotations

import json
from bisect import bisect_right
from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import accumulate
from math import inf
from typing import Any

from chaos.checkers.history import Ending, FinalState, History, Op, added_items, completions, granted, requested_items
from chaos.checkers.item_model import FINAL, Event, Spec, View
from chaos.checkers.run_settings import MOST_PERMISSIVE, RunSettings

INFORMATIVE_CODES = frozenset({"not_found", "stale_token", "already_final", "wrong_state"})
"""Error codes that reveal the item's state. Other codes, such as limits and invalid fields, do not."""

DONE_ANSWERS = {
    "start": frozenset({"running"}),
    "reclaim": frozenset({"reclaimed"}),
    "release": frozenset({"released"}),
    "complete": frozenset({"completed"}),
    "cancel": frozenset({"cancelled"}),
    "retry": frozenset({"retried"}),
    "cancel_group": frozenset({"cancelled"}),
    "retry_group": frozenset({"retried"}),
}


@dataclass(slots=True)
class ItemHistory:
    """The operations on one item, and the fields that affect its state transitions."""

    work_id: str
    """The item's id in lower case."""
    spec: Spec
    events: list[Event] = field(default_factory=list)
    has_add: bool = False
    """Whether a known operation asked to add the item."""
    is_known: bool = True
    """Whether the item's fields are known. False if its add's response was lost and no read returned it."""


def canonical(result: Any) -> str | None:
    """Return a result as canonical JSON, or None."""
    return None if result is None else json.dumps(result, sort_keys=True, separators=(",", ":"))


class UnreportedGrants:
    """The intervals in which a claim may have granted items that its response does not list.

    A claim with a lost response may do so at any time after its invocation. A claim that returned fewer items than
    requested may do so while it is in flight, because the response omits leases that have already ended.
    """

    def __init__(self, claims: Iterable[Op]) -> None:
        spans = sorted(span for op in claims if (span := _unreported_interval(op)) is not None)
        self._begins_s = [begin_s for begin_s, _ in spans]
        self._ends_s = list(accumulate((end_s for _, end_s in spans), max))
        """The running maximum of the intervals' ends, in order of their starts."""

    def may_be_between(self, since_s: float, until_s: float) -> bool:
        count = bisect_right(self._begins_s, until_s)
        return count > 0 and self._ends_s[count - 1] >= since_s


def _unreported_interval(claim: Op) -> tuple[float, float] | None:
    if claim.ending is Ending.UNKNOWN:
        return claim.invoked_s, inf
    if not claim.is_done or len(granted(claim)) >= claim.args.get("max_items", 1):
        return None
    assert claim.returned_s is not None
    return claim.invoked_s, claim.returned_s


def item_histories(
    history: History, finals: Iterable[FinalState] = (), run: RunSettings = MOST_PERMISSIVE
) -> tuple[dict[str, ItemHistory], UnreportedGrants]:
    """Return the history of every item, and the intervals in which unreported grants are possible."""
    finals = tuple(finals)
    splitter = _Splitter(history, run)
    splitter.learn_from_reads(finals)
    for op in history:
        splitter.add_op(op)
    for state in finals:
        splitter.add_final_read(state)
    splitter.attribute_unexplained_items()
    return splitter.item_histories, UnreportedGrants(history.of("claim"))


class _Splitter:
    """Assigns each operation to the items that it affects."""

    def __init__(self, history: History, run: RunSettings) -> None:
        self.item_histories: dict[str, ItemHistory] = {}
        self._run = run
        self._groups: dict[str, set[str]] = {}
        self._names: dict[str, list[tuple[str, str]]] = {}
        """The response to the add with each idempotency key: (work_id, status) per item."""
        self._first_invoked_s = history.first_invoked_s
        self._granted: set[tuple[str, str, int]] = set()
        self._completed: set[tuple[str, int]] = set()
        self._completing_s: dict[tuple[str, int], float] = {}
        self._answered_keys: set[str] = set()
        self._lost_adds_without_id: list[Op] = []
        self._history = history
        self._read_items: dict[str, dict[str, Any]] = {}
        self._last_s = max((op.returned_s or op.invoked_s for op in history), default=0.0)
        for op in history:
            if op.key is not None and op.is_done and op.verb in ("add", "add_batch"):
                self._names.setdefault(op.key, [(name, status) for name, status, _ in added_items(op)])
            for name, token, _ in completions(op):
                self._completing_s.setdefault((name.lower(), token), op.invoked_s)
            self._learn_groups(op)
            if op.ending is Ending.UNKNOWN:
                known = self._names.get(op.key) if op.key is not None else None
                # An add's idempotency key expires with its items, so a late retry may add new items.
                are_ids_known = known is not None and self._last_s < run.retention_s
                if not are_ids_known and any(one.get("work_id") is None for one in requested_items(op)):
                    self._lost_adds_without_id.append(op)

    def learn_from_reads(self, finals: tuple[FinalState, ...]) -> None:
        """Collect the fields of items from reads. An add whose response was lost does not reveal them."""
        read_items = [op.answer for op in self._history.of("get") if op.is_done and op.answer is not None]
        for state in finals:
            read_items += [*state.items.values(), *state.archived.values()]
        for item in read_items:
            name = item["work_id"].lower()
            self._read_items.setdefault(name, item)
            if item.get("group") is not None:
                self._groups.setdefault(item["group"], set()).add(name)

    def _learn_groups(self, op: Op) -> None:
        for name, status, requested in added_items(op):
            if requested.get("group") is not None and _is_own(name, status, requested):
                self._groups.setdefault(requested["group"], set()).add(name.lower())
        for requested in requested_items(op):
            if requested.get("group") is not None and requested.get("work_id") is not None:
                self._groups.setdefault(requested["group"], set()).add(requested["work_id"].lower())

    def add_op(self, op: Op) -> None:
        if op.ending is Ending.NOT_APPLIED or (op.is_refused and op.code not in INFORMATIVE_CODES):
            return
        if op.verb in ("add", "add_batch"):
            self._adds(op)
        elif op.verb == "claim":
            self._claim(op)
        elif op.verb == "renew":
            self._renew(op)
        elif op.verb == "complete_batch":
            self._complete_batch(op)
        elif op.verb in ("cancel", "retry"):
            self._cancel_or_retry(op)
        elif op.verb == "get":
            self._get(op)
        else:
            self._token_op(op)

    def add_final_read(self, state: FinalState) -> None:
        """Treat a node's final state as a read of every item after all other operations."""
        for items, is_stored in ((state.items, True), (state.archived, False)):
            for name, item in items.items():
                if not is_stored and name in state.items:
                    continue
                source = Op(
                    "final-read",
                    0,
                    "get",
                    {"work_id": name, "consistency": "final"},
                    state.node,
                    self._last_s,
                    self._last_s,
                    Ending.DONE,
                    item,
                )
                event = Event("read", self._last_s, inf, True, view=_view(item), source=source)
                self._item(name).events.append(event)

    # Helpers

    def _item(self, name: str) -> ItemHistory:
        key = name.lower()
        if key not in self.item_histories:
            spec = Spec(
                may_retire=self._last_s >= self._run.retention_s,
                workers_reregister=self._run.workers_reregister,
                gives_attempts_back=self._run.gives_attempts_back,
            )
            self.item_histories[key] = ItemHistory(key, spec)
        return self.item_histories[key]

    def _add_event(self, name: str, op: Op, verb: str, **fields: Any) -> None:
        is_required = op.ending is not Ending.UNKNOWN
        returned_s = op.returned_s if is_required and op.returned_s is not None else inf
        defaults: dict[str, Any] = {"invoked_s": op.invoked_s, "returned_s": returned_s, "is_required": is_required}
        self._item(name).events.append(Event(verb, **(defaults | fields), source=op))

    def _adds(self, op: Op) -> None:
        known = self._names.get(op.key, []) if op.key is not None else []
        reported = added_items(op)
        for number, requested in enumerate(requested_items(op)):
            by_key = known[number] if number < len(known) else ("", "")
            if op.is_done:
                name, status, _ = reported[number]
            elif op.ending is Ending.UNKNOWN:
                name, status = requested.get("work_id") or by_key[0], ""
            else:
                continue
            if not name:
                continue
            # If the response for this key named an existing item with the same unique key, the lost try did not add
            # that item.
            if _is_own(name, status or by_key[1], requested):
                self._set_spec(name, requested)
            answers = frozenset({status}) if status else None
            if op.is_done and by_key[0] and by_key[0] != name:
                # The key's first item was retired, and a lost try may have added this one.
                since_s = self._first_invoked_s(op)
                self._add_event(name, op, "add", invoked_s=since_s, returned_s=inf, is_required=False, key=op.key)
            self._add_event(name, op, "add", answers=answers, key=op.key)

    def _set_spec(self, name: str, requested: dict[str, Any]) -> None:
        item_history = self._item(name)
        if item_history.has_add:
            return
        item_history.has_add = True
        if not requested:
            requested = self._read_items.get(item_history.work_id, {})
        item_history.spec = item_history.spec._replace(
            max_attempts=requested.get("max_attempts", 3),
            has_timeout=requested.get("timeout_s") is not None,
            depends=bool(requested.get("depends_on")),
        )

    def _claim(self, op: Op) -> None:
        first_s = self._first_invoked_s(op)
        for name, token in granted(op):
            grant = (op.key or f"{op.client}#{op.number}", name.lower(), token)
            if grant in self._granted:
                self._add_event(name, op, "hold", token=token, answers=frozenset({"held"}))
                continue
            self._granted.add(grant)
            # A retry with the same key reports the grant of an earlier try.
            self._add_event(name, op, "grant", invoked_s=first_s, token=token, answers=frozenset({"granted"}))

    def _renew(self, op: Op) -> None:
        refs = op.args["leases"]
        reported = op.answer["leases"] if op.is_done and op.answer is not None else [None] * len(refs)
        for ref, answer in zip(refs, reported, strict=True):
            if answer is None:
                continue  # A lost renewal does not change the model's state.
            if answer["ok"]:
                answers = frozenset({"cancel" if answer.get("cancel") else "ok"})
            elif answer["code"] in INFORMATIVE_CODES:
                answers = _refusal(answer)
            else:
                continue
            self._add_event(ref["work_id"], op, "renew", token=ref["token"], answers=answers)

    def _complete_batch(self, op: Op) -> None:
        reported = op.answer["items"] if op.is_done and op.answer is not None else [None] * len(op.args["items"])
        for one, answer in zip(op.args["items"], reported, strict=True):
            answers = None
            if answer is not None and answer["status"] == "completed":
                answers = DONE_ANSWERS["complete"]
            elif answer is not None:
                if answer["code"] not in INFORMATIVE_CODES:
                    continue
                answers = _refusal(answer)
            result = canonical(one.get("result"))
            self._add_event(one["work_id"], op, "complete", token=one["token"], answers=answers, result=result)

    def _cancel_or_retry(self, op: Op) -> None:
        group = op.args.get("group")
        verb = op.verb if group is None else f"{op.verb}_group"
        names = [op.args["work_id"]] if group is None else self._groups.get(group, set())
        fields: dict[str, Any] = {"answers": _answers(op, verb)}
        if op.is_done and op.key is not None:
            # The response describes the first try with this key, which may be an earlier one.
            fields["invoked_s"] = self._first_invoked_s(op)
            if op.key in self._answered_keys:
                fields |= {"is_required": False, "returned_s": inf}
            self._answered_keys.add(op.key)
        for name in sorted(names):
            self._add_event(name, op, verb, **fields)

    def _get(self, op: Op) -> None:
        if op.ending is Ending.UNKNOWN or op.args.get("consistency", "linearizable") == "stale":
            return
        if op.is_refused:
            self._add_event(op.args["work_id"], op, "read", answers=frozenset({"not_found"}))
        else:
            assert op.answer is not None
            self._add_event(op.args["work_id"], op, "read", view=_view(op.answer))

    def _token_op(self, op: Op) -> None:
        name, fields = op.args["work_id"], {"token": op.args.get("token", 0)}
        if op.verb == "complete":
            fields["result"] = canonical(op.args.get("result"))
            self._spawn(op)
        elif op.verb == "fail":
            fields["is_last"] = not op.args.get("retryable", True)
        self._add_event(name, op, op.verb, answers=_answers(op, op.verb), **fields)

    def _spawn(self, op: Op) -> None:
        """Record the items that a completion adds. Retries return the same ids and add nothing."""
        reported = [(name, requested) for name, _, requested in added_items(op)]
        if op.ending is Ending.UNKNOWN:
            reported = [
                (requested["work_id"], requested)
                for requested in requested_items(op)
                if requested.get("work_id") is not None
            ]
        completion = (op.args["work_id"].lower(), op.args["token"])
        is_first = op.is_done and completion not in self._completed
        if op.is_done:
            self._completed.add(completion)
        for name, requested in reported:
            # The ``then`` item depends on the spawned items.
            self._set_spec(name, {**requested, "depends_on": True} if requested is op.args.get("then") else requested)
            since_s = self._completing_s[completion]
            until_s = op.returned_s if is_first else inf
            self._add_event(name, op, "add", invoked_s=since_s, returned_s=until_s, is_required=is_first)

    def attribute_unexplained_items(self) -> None:
        """Attribute items without a known add to a lost add that specified no id."""
        if not self._lost_adds_without_id:
            return
        first = min(self._lost_adds_without_id, key=lambda op: op.invoked_s)
        for item_history in self.item_histories.values():
            if item_history.has_add:
                continue
            if item_history.work_id not in self._read_items:
                item_history.is_known = False
                continue
            self._set_spec(item_history.work_id, self._read_items[item_history.work_id])
            self._add_event(item_history.work_id, first, "add", is_required=False, returned_s=inf)


def _is_own(name: str, status: str, requested: dict[str, Any]) -> bool:
    """Return whether the requested fields belong to the named item, and not to a duplicate by unique key."""
    return status == "added" or str(requested.get("work_id", "")).lower() == name.lower()


def _answers(op: Op, verb: str) -> frozenset[str] | None:
    if op.ending is Ending.UNKNOWN:
        return None
    assert op.answer is not None
    if op.is_refused:
        return _refusal(op.answer)
    if verb == "fail":
        return frozenset({"retry" if op.answer["status"] == "retry" else "failed"})
    return DONE_ANSWERS[verb]


def _refusal(answer: dict[str, Any]) -> frozenset[str]:
    if answer["code"] != "already_final":
        return frozenset({answer["code"]})
    if answer.get("state") is not None:
        return frozenset({f"already_final {answer['state']}"})
    return frozenset(f"already_final {state}" for state in FINAL)


def _view(item: dict[str, Any]) -> View:
    lease = item.get("lease")
    token = lease["token"] if lease is not None else None
    return View(item["state"], item.get("attempt"), token, canonical(item.get("result")))
