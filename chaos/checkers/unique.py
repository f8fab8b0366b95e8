"""Checks that at most one unfinished item has a given ``unique_key`` at a time."""

from __future__ import annotations

from math import inf
from typing import NamedTuple

from chaos.checkers.history import Ending, History, Op, Violation, added_items, completions, granted, requested_items
from chaos.checkers.items import Analysis
from chaos.checkers.linearizability import VISITS_MAX, Linearizability, Model, check, first_illegal_op


class KeyEvent(NamedTuple):
    """One operation, reduced to its effect on the unique key."""

    verb: str
    """``added`` (an item takes the key), ``exists`` (an item holds the key) or ``ended`` (the item frees the key)."""
    work_id: str
    invoked_s: float
    returned_s: float
    is_required: bool
    source: Op


def steps(holder: str, event: KeyEvent) -> list[str]:
    """Return the key's next holder, if the event is possible while ``holder`` holds the key (empty for no holder)."""
    if event.verb == "added":
        return [event.work_id] if not holder else []
    if event.verb == "exists":
        return [holder] if holder == event.work_id else []
    return [""] if holder == event.work_id else []


def analyze(history: History, visits_max: int = VISITS_MAX) -> Analysis:
    """Check each unique key whose items can end only through client operations.

    A key is skipped if one of its items may have used all its attempts, may be cancelled by a dependency, or is the
    target of a fail, a retry or a group cancel. Any response may then be correct. The workloads give some keys many
    attempts so that they can be checked.
    """
    found = Analysis()
    for unique_key, events in _events(history).items():
        found.histories += 1
        # Only operations in the history change a key, so the model has no spontaneous steps.
        model = Model("", steps, lambda holder, since_s, until_s: ())
        verdict = check(model, events, visits_max)
        if verdict is Linearizability.UNDECIDED:
            found.undecided += 1
        elif verdict is Linearizability.NOT_LINEARIZABLE:
            illegal, before = first_illegal_op(model, events, _as_pending, visits_max)
            message = (
                f"unique_key {unique_key} was held by two unfinished items at once, or by an item that no client "
                "added: no order of the operations explains the response to "
                f"{illegal.source.client}#{illegal.source.number} ({illegal.source.verb})"
            )
            ops = {id(event.source): event.source for event in before}
            found.violations.append(
                Violation("unique_key_shared", message, tuple(sorted(ops.values(), key=lambda op: op.invoked_s)))
            )
    return found


def _as_pending(event: KeyEvent) -> KeyEvent:
    return event._replace(is_required=False, returned_s=inf)


def _events(history: History) -> dict[str, list[KeyEvent]]:
    events: dict[str, list[KeyEvent]] = {}
    key_of: dict[str, str] = {}
    answered: set[str] = set()
    skipped_keys: set[str] = set()
    for op in history:
        for name, status, requested in added_items(op):
            unique_key = requested.get("unique_key")
            if unique_key is None or op.verb == "complete":
                continue
            if op.key is not None and f"{op.key}/{name}" in answered:
                continue  # A retry gets the first response again.
            answered.add(f"{op.key}/{name}")
            key_of[name.lower()] = unique_key
            if requested.get("depends_on") and requested.get("on_dependency_failure", "cancel") == "cancel":
                skipped_keys.add(str(unique_key))  # A dependency may cancel the item.
            first_s = history.first_invoked_s(op)
            events.setdefault(unique_key, []).append(_event(op, status, name, invoked_s=first_s))
        if op.ending is Ending.UNKNOWN:
            for requested in requested_items(op):
                if requested.get("unique_key") is None:
                    continue
                key, own = str(requested["unique_key"]), requested.get("work_id")
                if own is None or requested.get("depends_on"):
                    skipped_keys.add(key)
                else:
                    key_of[own.lower()] = key
                    events.setdefault(key, []).append(_event(op, "added", own))
    first_end_s: dict[str, float] = {}
    for op in history:
        _add_end_events(op, key_of, events, skipped_keys, first_end_s)
    skipped_keys |= _keys_with_possible_expiry(history, key_of)
    return {name: of_key for name, of_key in events.items() if name not in skipped_keys}


def _keys_with_possible_expiry(history: History, key_of: dict[str, str]) -> set[str]:
    """Return the keys with an item whose last attempt may have expired."""
    lost = sum(1 for op in history.of("claim") if op.ending is Ending.UNKNOWN)
    attempts: dict[str, int] = {}
    for op in history:
        for name, _, requested in added_items(op):
            attempts[name.lower()] = requested.get("max_attempts", 3)
    for op in history.of("claim"):
        for name, _ in granted(op):
            attempts[name.lower()] = attempts.get(name.lower(), 3) - 1
    return {key_of[name] for name, left in attempts.items() if name in key_of and left <= lost}


def _add_end_events(
    op: Op, key_of: dict[str, str], events: dict[str, list[KeyEvent]], skipped_keys: set[str], first_s: dict[str, float]
) -> None:
    ended: list[tuple[str, str]] = [(name, ending) for name, _, ending in completions(op)]
    if op.verb == "cancel" and op.args.get("work_id") is not None:
        ended.append((op.args["work_id"], op.ending.value))
    elif op.verb in ("cancel", "retry", "fail"):
        names = [op.args["work_id"]] if op.args.get("work_id") is not None else list(key_of)
        skipped_keys |= {key_of[name.lower()] for name in names if name.lower() in key_of}
        return
    for name, ending in ended:
        unique_key = key_of.get(name.lower())
        if unique_key is None or ending not in (Ending.DONE.value, Ending.UNKNOWN.value):
            continue
        # A retry reports the effect of an earlier try, so the item ended after the first invocation.
        first_s.setdefault(name.lower(), op.invoked_s)
        event = _event(op, "ended", name, invoked_s=first_s[name.lower()])
        is_repeat = any(
            one.verb == "ended" and one.work_id == name.lower() and one.is_required for one in events[unique_key]
        )
        events[unique_key].append(event._replace(is_required=False, returned_s=inf) if is_repeat else event)


def _event(op: Op, verb: str, name: str, invoked_s: float | None = None) -> KeyEvent:
    is_required = op.is_done
    returned_s = op.returned_s if is_required and op.returned_s is not None else inf
    return KeyEvent(verb, name.lower(), op.invoked_s if invoked_s is None else invoked_s, returned_s, is_required, op)
