"""The conservation, convergence, lease and unique-key checkers report each violation and accept valid histories."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from chaos.checkers import conservation, convergence, copies, leases, unique
from chaos.checkers.history import Ending, FinalState, History, Op, Violation
from chaos.checkers.report import report
from chaos.checkers.run_settings import RunSettings
from tests.chaos.random_histories import RandomProgram


def op(
    number: int, verb: str, args: dict[str, Any], answer: dict[str, Any] | None, *, ending: Ending = Ending.DONE
) -> Op:
    """Return an operation that is invoked at ``number`` seconds and returns half a second later."""
    returned_s = number + 0.5 if ending is not Ending.UNKNOWN else None
    return Op(f"c{number}", 0, verb, args, "n1", float(number), returned_s, ending, answer)


def add(number: int, name: str, **fields: Any) -> Op:
    return op(number, "add", {"work_id": name, **fields}, {"status": "added", "work_id": name})


def claim(number: int, name: str, token: int, **fields: Any) -> Op:
    granted = {"items": [{"work_id": name, "lease": {"token": token}}]}
    return op(number, "claim", {"node_id": "w", "max_items": 1, "lease_s": 30.0, **fields}, granted)


def complete(number: int, name: str, token: int) -> Op:
    done = {"status": "completed", "spawned": [], "then": None}
    return op(number, "complete", {"work_id": name, "token": token, "result": number}, done)


def final(node: str = "n1", index: int = 9, digest: str = "d", **states: str) -> FinalState:
    items = {name: {"work_id": name, "state": state} for name, state in states.items()}
    return FinalState(node, index, digest, items, {})


def rules(violations: list[Violation]) -> list[str]:
    return [violation.rule for violation in violations]


def test_lost_item_is_reported_with_its_add() -> None:
    history = History([add(0, "a"), add(1, "b")])
    (violation,) = conservation.check(history, [final(a="PENDING")])
    assert violation.rule == "lost_add"
    assert str(violation).startswith("lost_add: b was acknowledged at 1.500 s but is missing on n1 at the end")
    assert violation.ops == (history.ops[1],)


def test_an_archived_item_is_not_lost() -> None:
    gone = {"a": {"work_id": "a", "state": "COMPLETED"}}
    assert conservation.check(History([add(0, "a")]), [replace(final(), archived=gone)]) == []


def test_more_items_than_were_asked_for_are_unexpected() -> None:
    history = History([add(0, "a"), op(1, "add", {"config": {}}, None, ending=Ending.UNKNOWN)])
    totals = conservation.analyze(history, [final(a="PENDING", w1="PENDING")])
    assert (totals.violations, totals.recovered) == ([], ["w1"])
    totals = conservation.analyze(history, [final(a="PENDING", w1="PENDING", w2="PENDING")])
    assert rules(totals.violations) == ["unexpected_item"]


def test_item_from_a_not_applied_add_is_reported() -> None:
    refused = [op(number, "add", {"work_id": "b"}, None, ending=Ending.NOT_APPLIED) for number in (1, 2)]
    history = History([add(0, "a"), *refused])
    found = conservation.check(history, [final(a="PENDING", b="PENDING")])
    assert rules(found) == ["applied_after_all"]
    again = op(3, "add", {"work_id": "b"}, None, ending=Ending.UNKNOWN)
    assert conservation.check(History([*history, again]), [final(a="PENDING", b="PENDING")]) == []


def test_double_completion_is_reported() -> None:
    history = History([add(0, "a"), claim(1, "a", 1), claim(2, "a", 2), complete(3, "a", 1), complete(4, "a", 2)])
    assert rules(conservation.check(history, [])) == ["double_completion"]


def test_completion_without_a_claim_is_reported() -> None:
    history = History([add(0, "a"), complete(3, "a", 5)])
    assert rules(conservation.check(history, [])) == ["completed_unclaimed"]
    lost = op(1, "claim", {"node_id": "w"}, None, ending=Ending.UNKNOWN)
    assert conservation.check(History([*history, lost]), []) == []


def test_acknowledged_completion_must_be_in_the_final_state() -> None:
    history = History([add(0, "a"), claim(1, "a", 1), complete(2, "a", 1)])
    assert rules(conservation.check(history, [final(a="PENDING")])) == ["lost_completion"]
    other = {"a": {"work_id": "a", "state": "COMPLETED", "result": 77}}
    assert rules(conservation.check(history, [replace(final(), items=other)])) == ["foreign_result"]


def test_decreasing_or_shared_tokens_are_reported() -> None:
    assert rules(conservation.check(History([claim(1, "a", 9), claim(2, "a", 5)]), [])) == ["token_fell"]
    assert rules(conservation.one_grant_per_token(History([claim(1, "a", 9), claim(2, "a", 9)]))) == ["token_shared"]
    again = [claim(1, "a", 9, idempotency_key="k"), claim(2, "a", 9, idempotency_key="k")]
    assert conservation.check(History(again), []) == []


def test_idempotency_key_with_two_effects_is_reported() -> None:
    run = RunSettings(retention_s=1000.0, key_grace_s=120.0)
    twice = History([add(0, "a", idempotency_key="k"), add(1, "b", idempotency_key="k")])
    assert rules(conservation.one_effect_per_key(twice, run)) == ["key_forgotten"]
    claims = [claim(0, "a", 1 * 4096, idempotency_key="k"), claim(1, "b", 2 * 4096, idempotency_key="k")]
    assert rules(conservation.one_effect_per_key(History(claims), run)) == ["key_forgotten"]
    assert conservation.one_effect_per_key(History(claims), RunSettings()) == []


def test_attempts_out_of_order_are_reported() -> None:
    entries = [{"token": 5, "outcome": "completed"}, {"token": 4, "outcome": "completed"}]
    item = {"work_id": "a", "state": "COMPLETED", "history": entries}
    found = conservation.attempts_in_order([replace(final(), items={"a": item})])
    assert rules(found) == ["token_fell", "double_completion"]


def test_lagging_nodes_diverged_states_and_unfinished_items_are_reported() -> None:
    finals = [final(a="COMPLETED"), final("n2", digest="e", a="PENDING"), final("n3", index=4)]
    found = convergence.check(History(), finals)
    assert rules(found) == ["left_behind", "diverged", "unfinished"]
    assert "n1 and n2 both applied entry 9 but their states differ" in found[1].message
    assert "1 items differ, starting with a" in found[1].message
    assert convergence.check(History(), [final(a="COMPLETED"), final("n2", a="COMPLETED")]) == []


def test_leases_that_overlap_in_real_time_are_reported() -> None:
    early = [claim(0, "a", 1), claim(20, "a", 2)]
    (found,) = leases.check(History(early), [])
    assert found.rule == "two_leases"
    assert "by 20.500 s" in found.message
    assert leases.check(History([claim(0, "a", 1), claim(31, "a", 2)]), []) == []
    ended = op(10, "release", {"work_id": "a", "token": 1}, None, ending=Ending.UNKNOWN)
    assert leases.check(History([*early, ended]), []) == []
    # A leader whose clock runs twice as fast expires leases in half the time.
    assert leases.check(History(early), [], rate_max=2.0) == []


def test_only_a_cancel_that_can_have_ended_a_lease_excuses_an_overlap() -> None:
    early = [claim(5, "a", 1), claim(20, "a", 2)]
    early[0].answer["items"][0]["group"] = "g"

    def is_excused(at_s: int, ending: Ending = Ending.DONE, **what: str) -> bool:
        return not leases.check(History([*early, op(at_s, "cancel", what, {"count": 1}, ending=ending)]), [])

    assert is_excused(10, work_id="a") and is_excused(10, group="g") and is_excused(1, Ending.UNKNOWN, group="g")
    assert not any((is_excused(10, group="other"), is_excused(1, group="g"), is_excused(1, work_id="a")))


def test_a_renewed_lease_lasts_longer() -> None:
    renewed = op(
        25,
        "renew",
        {"node_id": "w", "leases": [{"work_id": "a", "token": 1}]},
        {"leases": [{"work_id": "a", "ok": True}]},
    )
    history = [claim(0, "a", 1), claim(40, "a", 2)]
    assert leases.check(History(history), []) == []
    assert rules(leases.check(History([*history, renewed]), [])) == ["two_leases"]


def unique_rules(*ops: Op) -> list[str]:
    return rules(unique.analyze(History(ops)).violations)


def test_unique_key_allows_one_unfinished_item() -> None:
    first, second = add(0, "a", unique_key="u", max_attempts=9), add(5, "b", unique_key="u", max_attempts=9)
    assert unique_rules(first, second) == ["unique_key_shared"]
    assert unique_rules(first, claim(1, "a", 1), complete(2, "a", 1), second) == []
    assert unique_rules(first, claim(1, "a", 1), second, complete(8, "a", 1)) == ["unique_key_shared"]
    lost = op(2, "cancel", {"work_id": "a"}, None, ending=Ending.UNKNOWN)
    assert unique_rules(first, lost, second) == []
    exists = op(5, "add", {"work_id": "b", "unique_key": "u"}, {"status": "exists", "work_id": "a"})
    assert unique_rules(first, exists) == []
    assert unique_rules(first, claim(1, "a", 1), complete(2, "a", 1), exists) == ["unique_key_shared"]


def test_unique_key_is_skipped_if_the_last_attempt_may_have_expired() -> None:
    first, second = add(0, "a", unique_key="u", max_attempts=1), add(5, "b", unique_key="u")
    assert unique_rules(first, claim(1, "a", 1), second) == []


def test_valid_history_passes_and_the_report_counts_checked_histories() -> None:
    program = RandomProgram(11, steps=150)
    result = report(program.history(), [program.final()], program.run, drained=False)
    assert result.is_clean
    assert str(result).startswith(f"{result.histories} histories checked, ")


def test_a_loop_s_item_may_have_two_runs_and_one_result() -> None:
    def grant(token: int) -> Op:
        return op(token, "claim", {"node_id": f"w{token}"}, {"items": [{"work_id": "a", "lease": {"token": token}}]})

    def finish(token: int) -> Op:
        body = {"work_id": "a", "token": token, "result": {"by": token}}
        return op(10 + token, "complete", body, {"status": "completed"})

    def broken(*more: Op, games: int = 1, winner: int = 2) -> set[str]:
        items = {"a": {"state": "COMPLETED", "config": {"num_games": 1}, "result": {"by": winner}}}
        history = History([grant(1), grant(2), *more, finish(2)])
        return {found.rule for found in copies.check(history, [FinalState("n1", 1, "", items, {})], games)}

    assert broken() == set()
    assert broken(grant(3)) == {"two_leases"}
    assert broken(finish(1)) == broken(games=2) == {"double_completion"}
    assert broken(winner=1) == {"foreign_result"}
    assert broken(games=0) == {"lost_completion"}
