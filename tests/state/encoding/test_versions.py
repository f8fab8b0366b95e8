"""A command with a new field waits until every voter supports it. A new optional field (a hint) is dropped."""

from __future__ import annotations

from typing import Annotated

import pytest

from ringraft.state import commands as ops
from ringraft.state.encoding import versions
from ringraft.state.encoding.versions import SINCE, fit_to_version
from ringraft.state.machine import StateMachine
from ringraft.state.model import BASELINE, COMMAND_VERSION, Command, Entry, Epoch, Key, Rejected, Since, record
from ringraft.state.records import VoterTable
from tests.state.support import row

OLD = COMMAND_VERSION - 1
KEY = Key("p", "k", b"")


@record
class Lane:
    """A nested record with fields that a later release might add."""

    name: str
    width: Annotated[int, Since(COMMAND_VERSION)] = 1
    note: Annotated[str, Since(COMMAND_VERSION, is_hint=True)] = ""


@record
class Lay:
    lanes: tuple[Lane, ...]


def table(version: int) -> VoterTable:
    return VoterTable({"n1": row("n1", COMMAND_VERSION), "n2": row("n2", version)}, "f", 1, version)


def test_a_nested_field_that_a_voter_does_not_support_rejects_its_command() -> None:
    command = Command(Lay((Lane("a"), Lane("b", 2))), KEY)
    refused = fit_to_version(command, table(OLD))
    assert isinstance(refused, Rejected) and refused.code == "upgrading"
    assert refused.detail.startswith(f"using Lane.width needs command version {COMMAND_VERSION}")
    assert refused.detail.endswith("upgrade n2, then send it again")
    assert fit_to_version(command, table(COMMAND_VERSION)) is command


def test_a_new_field_with_its_default_needs_no_upgrade() -> None:
    command = Command(Lay((Lane("a", 1, ""),)))
    assert fit_to_version(command, table(OLD)) is command


def test_a_hint_is_dropped_until_every_voter_supports_it() -> None:
    command = Command(Lay((Lane("a", note="wide"), Lane("b"))), KEY)
    assert fit_to_version(command, table(OLD)) == Command(Lay((Lane("a"), Lane("b"))), KEY)
    assert fit_to_version(command, table(COMMAND_VERSION)) is command


def test_a_command_type_that_a_voter_does_not_support_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(SINCE, ops.PauseType, COMMAND_VERSION)
    refused = fit_to_version(Command(ops.PauseType("selfplay")), table(OLD))
    assert isinstance(refused, Rejected) and "PauseType needs command version" in refused.detail


def test_the_agreed_version_rises_when_the_last_voter_has_announced_it_and_never_falls() -> None:
    machine, log_ms = StateMachine(strict=True, version=BASELINE), 0

    def apply(*batch: object) -> int:
        nonlocal log_ms
        log_ms += 1
        entry = Entry(log_ms, log_ms, Epoch(1, 1), tuple(Command(op) for op in batch))
        applied = machine.apply(machine.index + 1, entry)
        assert not any(isinstance(outcome, Rejected) for outcome in applied.outcomes), applied
        events = [event.data["version"] for event in applied.events if event.type == "VERSION_AGREED"]
        assert events == ([] if machine.voter_table.version == before else [machine.voter_table.version])
        return machine.voter_table.version

    before = BASELINE
    apply(ops.Begin("n1"))
    founders = (row("n1", BASELINE + 1), row("n2", BASELINE), row("n3", 0, data_id=""))
    assert apply(ops.FormVoters("f", founders)) == BASELINE
    assert apply(ops.AddLearner("n4", "n4:1", machine.tables.voters_index)) == BASELINE
    assert apply(ops.AnnounceVoter("n2", "d", 2, BASELINE + 1, "")) == BASELINE + 1
    before, agreed_index = BASELINE + 1, machine.index
    assert machine.tables.config_version == agreed_index, "earlier changes of the settings were not recorded"
    assert apply(ops.AnnounceVoter("n1", "d", 2, BASELINE, "")) == BASELINE + 1
    assert machine.tables.config_version == agreed_index
    restored = StateMachine.restore(machine.snapshot())
    assert restored.voter_table == machine.voter_table
    assert restored.digest() == machine.digest()


def test_learners_and_voters_that_never_joined_do_not_limit_the_version() -> None:
    assert versions.agreed_version([row("n1", 7), row("n2", 0, data_id="")], BASELINE) == 7
    assert versions.agreed_version([row("n1", 7), row("n2", 5, is_voter=False)], BASELINE) == 7
    assert versions.agreed_version([], BASELINE) == BASELINE
