"""Checks that no acknowledged item is lost, no operation takes effect twice, and no item appears without an add."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any

from chaos.checkers.history import (
    Ending,
    FinalState,
    History,
    Op,
    Violation,
    added_items,
    completions,
    granted,
    requested_items,
)
from chaos.checkers.item_history import canonical
from chaos.checkers.item_model import FINAL
from chaos.checkers.run_settings import MOST_PERMISSIVE, RunSettings

TOKENS_PER_ENTRY = 4096
"""The REST contract defines a token as the log entry's index times this, plus the position in the entry."""


@dataclass(slots=True)
class Totals:
    """The result of the conservation check, in the categories of Jepsen's total-queue checker."""

    acknowledged: int = 0
    """The number of items whose add was acknowledged."""
    lost: list[str] = field(default_factory=list)
    """Acknowledged items that are missing at the end."""
    unexpected: list[str] = field(default_factory=list)
    """Items present at the end that no client added."""
    recovered: list[str] = field(default_factory=list)
    """Items present at the end although their add was never acknowledged. This is allowed."""
    violations: list[Violation] = field(default_factory=list)


def analyze(history: History, finals: Sequence[FinalState], run: RunSettings = MOST_PERMISSIVE) -> Totals:
    """Run the conservation checks. Without final reads, only the history is checked."""
    totals = Totals()
    totals.violations += completed_once(history, finals, run)
    totals.violations += tokens_increase(history)
    totals.violations += one_grant_per_token(history)
    totals.violations += one_effect_per_key(history, run)
    if finals:
        _check_adds(history, finals, totals)
        totals.violations += attempts_in_order(finals)
    return totals


def check(history: History, finals: Sequence[FinalState], run: RunSettings = MOST_PERMISSIVE) -> list[Violation]:
    return analyze(history, finals, run).violations


def _check_adds(history: History, finals: Sequence[FinalState], totals: Totals) -> None:
    answered: dict[str, Op] = {}
    requested: dict[str, Op] = {}
    adds_without_id = 0
    for op in history:
        for name, _, _ in added_items(op):
            answered.setdefault(name.lower(), op)
        if op.ending is Ending.UNKNOWN:
            for one in requested_items(op):
                if one.get("work_id") is not None:
                    requested.setdefault(one["work_id"].lower(), op)
                else:
                    adds_without_id += 1
    totals.acknowledged = len(answered)
    for state in finals:
        present = state.items.keys() | state.archived.keys()
        for name, op in answered.items():
            if name not in present:
                totals.lost.append(name)
                message = f"{name} was acknowledged at {op.returned_s:.3f} s but is missing on {state.node} at the end"
                totals.violations.append(Violation("lost_add", message, (op,)))
    everywhere = {name for state in finals for name in state.items.keys() | state.archived.keys()}
    for op in history:
        if op.ending is not Ending.NOT_APPLIED:
            continue
        for name in {str(one.get("work_id", "")).lower() for one in requested_items(op)}:
            if name in everywhere and name not in answered and name not in requested:
                message = f"item {name} exists, although every request to add it was reported as not applied"
                totals.violations.append(Violation("applied_after_all", message, (op,)))
                requested[name] = op
    unnamed = sorted(everywhere - answered.keys() - requested.keys())
    totals.recovered = sorted(everywhere & (requested.keys() - answered.keys()))
    if len(unnamed) <= adds_without_id:
        totals.recovered += unnamed
        return
    totals.unexpected = unnamed
    message = (
        f"{len(unnamed)} items exist that no add requested by id ({', '.join(unnamed[:8])}), but only "
        f"{adds_without_id} adds without an id have an unknown outcome: an item was added twice or never requested"
    )
    totals.violations.append(Violation("unexpected_item", message))


def completed_once(
    history: History, finals: Iterable[FinalState], run: RunSettings = MOST_PERMISSIVE
) -> list[Violation]:
    """Check that each item is completed by at most one granted token, and ends with the acknowledged result."""
    violations = []
    accepted: dict[str, tuple[int, Op]] = {}
    results: dict[str, set[str | None]] = {}
    # An id that was reused for a second item is checked only for linearizability.
    reused_ids = _reused(history, run) | {
        op.args["work_id"].lower() for op in history.of("retry") if op.args.get("work_id") is not None
    }
    lost_claims = [op.invoked_s for op in history.of("claim") if op.ending is Ending.UNKNOWN]
    grants = {(name.lower(), token): op for op in history.of("claim") for name, token in granted(op)}
    seen = {
        (op.answer["work_id"].lower(), op.answer["lease"]["token"])
        for op in history.of("get")
        if op.is_done and op.answer is not None and op.answer.get("lease")
    }
    for op in history:
        for number, (name, token, ending) in enumerate(completions(op)):
            key = name.lower()
            if ending in (Ending.DONE.value, Ending.UNKNOWN.value):
                results.setdefault(key, set()).add(canonical(_completed(op)[number].get("result")))
            if ending != Ending.DONE.value:
                continue
            first = accepted.setdefault(key, (token, op))
            if first[0] != token and key not in reused_ids:
                message = f"item {name} was completed twice, with fencing tokens {first[0]} and {token}"
                violations.append(Violation("double_completion", message, (first[1], op)))
            if (
                (key, token) not in grants
                and (key, token) not in seen
                and not any(s <= op.invoked_s for s in lost_claims)
            ):
                message = f"item {name} was completed with fencing token {token}, which no claim was granted"
                violations.append(Violation("completed_unclaimed", message, (op,)))
    for state in finals:
        for name, (_, op) in accepted.items():
            item = state.items.get(name) or state.archived.get(name)
            if item is None or name in reused_ids:
                continue
            if item["state"] != "COMPLETED":
                message = (
                    f"{name} was acknowledged as completed, but its final state on {state.node} is {item['state']}"
                )
                violations.append(Violation("lost_completion", message, (op,)))
            elif "result" in item and canonical(item["result"]) not in results[name]:
                message = f"item {name} on {state.node} has a result that no client sent: {item.get('result')}"
                violations.append(Violation("foreign_result", message, (op,)))
    return violations


def _reused(history: History, run: RunSettings) -> set[str]:
    """Return the ids that may have been reused, by another add or by a retry after the first item was retired."""
    keys: dict[str, set[str]] = {}
    first_s: dict[str, float] = {}
    for op in history:
        names = [name for name, status, _ in added_items(op) if status == "added"]
        if op.ending is Ending.UNKNOWN:
            names = [one["work_id"] for one in requested_items(op) if one.get("work_id") is not None]
        for name in names:
            is_first = name.lower() not in first_s
            began_s = first_s.setdefault(name.lower(), op.invoked_s)
            is_same = is_first or (op.returned_s is not None and op.returned_s < began_s + run.retention_s)
            again = "" if is_same else " later"
            keys.setdefault(name.lower(), set()).add((op.key or f"{op.client}#{op.number}") + again)
    return {name for name, of_name in keys.items() if len(of_name) > 1}


def _completed(op: Op) -> list[dict[str, Any]]:
    return [op.args] if op.verb == "complete" else list(op.args["items"])


def tokens_increase(history: History) -> list[Violation]:
    """Check that a claim invoked after another claim returned gets a higher token for the same item."""
    violations = []
    newest: dict[str, list[tuple[int, Op]]] = {}
    repeated: set[tuple[str | None, str, int]] = set()
    for op in history.of("claim"):
        for name, token in granted(op):
            if op.key is not None and (op.key, name.lower(), token) in repeated:
                continue
            repeated.add((op.key, name.lower(), token))
            for before_token, before in newest.setdefault(name.lower(), []):
                assert before.returned_s is not None
                if before.returned_s < history.first_invoked_s(op) and before_token >= token:
                    message = f"the fencing token of {name} did not increase: {token} was granted after {before_token}"
                    violations.append(Violation("token_fell", message, (before, op)))
            newest[name.lower()].append((token, op))
    return violations


def one_grant_per_token(history: History) -> list[Violation]:
    """Check that no two claims get the same token of an item. Retries with one idempotency key count as one claim."""
    violations = []
    holders: dict[tuple[str, int], Op] = {}
    for op in history.of("claim"):
        for name, token in granted(op):
            first = holders.setdefault((name.lower(), token), op)
            if first is not op and (first.key is None or first.key != op.key):
                message = f"fencing token {token} of item {name} was granted to two different claims"
                violations.append(Violation("token_shared", message, (first, op)))
    return violations


def one_effect_per_key(history: History, run: RunSettings = MOST_PERMISSIVE) -> list[Violation]:
    """Check that all acknowledged requests with one idempotency key report the same effect."""
    violations = []
    first: dict[str, Op] = {}
    for op in history:
        if op.key is None or not op.is_done or op.answer is None:
            continue
        if op.verb == "claim" and not granted(op):
            continue  # An empty claim does not store its key.
        before = first.setdefault(op.key, op)
        if before is op or before.verb != op.verb or op.returned_s is None:
            continue
        lifetime_s = run.key_grace_s if op.verb == "claim" else run.retention_s
        if op.returned_s >= before.invoked_s + lifetime_s:
            continue  # The key may have expired.
        names, names_before = ([name for name, _, _ in added_items(one)] for one in (op, before))
        if op.verb in ("add", "add_batch") and names != names_before:
            message = f"idempotency key {op.key} added {', '.join(names_before)} and later {', '.join(names)}"
            violations.append(Violation("key_forgotten", message, (before, op)))
        if op.verb == "claim":
            # A retry returns the remaining leases of the first grant, which was one log entry.
            entries = {token // TOKENS_PER_ENTRY for one in (before, op) for _, token in granted(one)}
            if len(entries) > 1:
                message = f"idempotency key {op.key} got two different grants: {granted(before)} and {granted(op)}"
                violations.append(Violation("key_forgotten", message, (before, op)))
    return violations


def attempts_in_order(finals: Iterable[FinalState]) -> list[Violation]:
    """Check that fencing tokens increase in each item's list of attempts, and that at most one attempt completed."""
    violations = []
    for state in finals:
        for name, item in (*state.items.items(), *state.archived.items()):
            tokens = [entry["token"] for entry in item.get("history", ())]
            if sorted(tokens) != tokens:
                message = f"the attempts of item {name} on {state.node} have fencing tokens out of order: {tokens}"
                violations.append(Violation("token_fell", message))
            completed = [entry["token"] for entry in item.get("history", ()) if entry["outcome"] == "completed"]
            if len(completed) > 1:
                message = f"item {name} on {state.node} has several completed attempts, with tokens {completed}"
                violations.append(Violation("double_completion", message))
    return violations


def unfinished(finals: Iterable[FinalState]) -> list[Violation]:
    """Check that every item is in a final state after the workers have drained the queue."""
    violations = []
    for state in finals:
        left = {name: item["state"] for name, item in state.items.items() if item["state"] not in FINAL}
        if left:
            shown = ", ".join(f"{name} {at}" for name, at in sorted(left.items())[:8])
            message = f"{len(left)} items are unfinished on {state.node} after the queue should have drained: {shown}"
            violations.append(Violation("unfinished", message))
    return violations
