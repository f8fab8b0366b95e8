"""Every planted bug applies to the current source, changes it, and is undone afterwards."""

from __future__ import annotations

import builtins
import dis
import functools
import re
from pathlib import Path
from types import CodeType

import pytest

from chaos.mutants.catalogue import MUTANTS
from chaos.mutants.mutant import Edit, Mutant, MutantOutdated, function_of
from chaos.mutants.search import SEEDS_APART, Search, SearchResult, record, recorded, run_search, summarise
from chaos.sim.batch import quiet
from chaos.sim.plan import DAMAGED_TAIL, Fault, Plan
from chaos.sim.world import World
from tests.breadth import sampled


def facts(code: CodeType) -> tuple[object, ...]:
    """The bytecode, names and constants of ``code``, without its file name and line numbers."""
    inner = [facts(const) if isinstance(const, CodeType) else const for const in code.co_consts]
    return (code.co_code, code.co_names, *inner)


@pytest.mark.parametrize("name", MUTANTS)
def test_a_mutant_changes_the_product_and_is_undone(name: str) -> None:
    mutant = MUTANTS[name]
    functions = [function_of(edit) for edit in mutant.edits]
    before = [function.__code__ for function in functions]
    with mutant.planted():
        for function, code in zip(functions, before, strict=True):
            assert facts(function.__code__) != facts(code)
    assert [function.__code__ for function in functions] == before


@functools.cache
def private_names_in(package: str) -> set[str]:
    """The private methods and attributes that occur in one package of ringraft."""
    paths = (Path(__file__).parents[2] / "ringraft" / package).rglob("*.py")
    return {name for path in paths for name in re.findall(r"(?:def |\.)(_\w+)", path.read_text("utf-8"))}


def test_replacement_texts_use_only_names_that_exist() -> None:
    """After a rename, a mutant could still apply but raise NameError or AttributeError instead of having its bug."""
    for mutant in MUTANTS.values():
        with mutant.planted():
            for edit in mutant.edits:
                function = function_of(edit)
                used = {one.argval for one in dis.get_instructions(function) if one.opname == "LOAD_GLOBAL"}
                assert not used - function.__globals__.keys() - vars(builtins).keys(), mutant.name
                private_names = private_names_in(edit.where.split(".")[1])
                # Names that start with ``_SyncObj__`` belong to PySyncObj.
                assert set(re.findall(r"\.(_(?!SyncObj__)\w+)", edit.new)) <= private_names, mutant.name


def test_each_mutant_has_its_own_description() -> None:
    assert len(MUTANTS) >= 15
    assert len({mutant.description for mutant in MUTANTS.values()}) == len(MUTANTS)
    assert all(mutant.description and mutant.breaks and mutant.edits for mutant in MUTANTS.values())


def test_outdated_mutant_raises() -> None:
    where = "ringraft.state.queue.decide.item:check_token"
    for edit in (Edit(where, "what was never there", ""), Edit(where.replace("check_token", "absent"), "", "")):
        with pytest.raises(MutantOutdated, match="update the mutant"), Mutant("m", "", "", (edit,)).planted():
            pass


def test_mutant_is_undone_after_an_exception() -> None:
    mutant = MUTANTS["token_not_compared"]
    function = function_of(mutant.edits[0])
    before = function.__code__
    with pytest.raises(RuntimeError), mutant.planted():
        raise RuntimeError
    assert function.__code__ is before


SAMPLE = (
    "token_not_compared",
    "completed_again",
    "key_not_remembered",
    "lease_by_local_clock",
    "expiry_keeps_old_grant_alive",
    "term_not_kept",
    "epoch_not_checked",
    "stale_answers_counted",
    "lease_justifies_reads",
    "commit_by_an_older_term",
)
"""The mutants that are found within seven seeds of 20 simulated seconds, starting at seed 0, 1000 or 2000.

Rarer ones, such as ``conflict_not_cut``, are for ``python -m chaos.mutants run``, which searches for all."""


@pytest.mark.long
@pytest.mark.parametrize("name", sampled(SAMPLE, usual=("token_not_compared", "term_not_kept")))
def test_simulator_finds_the_mutant(name: str) -> None:
    with quiet():
        result = run_search(Search(name, first=0, seeds_max=12, seconds=20.0))
    assert result.rule is not None, f"{name} was not found in {result.seeds} seeds"


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "how", "again"),
    [
        ("damaged_tail_votes", "bytes", ""),
        ("vote_floor_not_stored", "cut", "kill"),
        ("high_water_not_read", "cut_record", ""),
    ],
)
def test_the_simulator_finds_a_write_lost_to_a_damaged_last_batch(name: str, how: str, again: str) -> None:
    args = {"how": how, "power": False, "again": again, "away_s": 2.0}
    faults = tuple(Fault(DAMAGED_TAIL, at_s, 0.3, args=args) for at_s in (2.2, 6.2, 10.2))
    plan = Plan(seed=1, voters=3, fault_s=13.0, faults=faults)
    with quiet():
        sound = World(plan).run()
        with MUTANTS[name].planted():
            planted = World(plan).run()
    assert sound.violation is None
    assert sound.counts["tail_repaired"] >= 1
    assert planted.violation is not None
    assert planted.violation.rule in ("other_entry", "lost")


def test_results_are_recorded_and_the_latest_counts(tmp_path: Path) -> None:
    path = tmp_path / "mutants.jsonl"
    for seeds, rule in ((9, None), (3, "two_leaders")):
        record(path, "run", SearchResult("votes_counted_twice", 0, seeds, rule))
    record(path, "run", SearchResult("votes_counted_twice", SEEDS_APART, 5, "two_leaders"))
    counted = summarise("votes_counted_twice", recorded(path)["votes_counted_twice"])
    assert (counted.starts, counted.caught, counted.seeds_median, counted.rules) == (2, 2, 4, ("two_leaders",))


def test_every_planted_bug_is_on_record_as_caught() -> None:
    chaos = Path(__file__).parents[2] / "chaos"
    results = recorded(chaos / "results" / "mutants.jsonl")
    assert {name for name, found in results.items() if all(result.rule for result in found)} == MUTANTS.keys()
