"""The unique-key checker reports two unfinished items with one key, unless a dependency may have cancelled one."""

from __future__ import annotations

from chaos.checkers.history import Ending, History, Op
from chaos.checkers.unique import analyze


def added(number: int, work_id: str, **fields: object) -> Op:
    args = {"work_type": "selfplay", "unique_key": "u", "max_attempts": 3, "work_id": work_id, **fields}
    answer = {"status": "added", "work_id": work_id}
    return Op("c", number, "add", args, "n1", float(number), number + 0.5, Ending.DONE, answer)


def test_two_unfinished_items_with_one_key_are_reported() -> None:
    assert analyze(History([added(0, "a"), added(1, "b")])).violations


def test_key_is_skipped_if_a_dependency_may_have_cancelled_its_item() -> None:
    assert not analyze(History([added(0, "a", depends_on=["x"]), added(1, "b")])).violations
    waiting = added(0, "a", depends_on=["x"], on_dependency_failure="run")
    assert analyze(History([waiting, added(1, "b")])).violations
