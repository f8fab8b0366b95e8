"""Logs of released versions still produce the same state, so voters of different releases do not diverge.

``tests/golden/lives_vN.msgpack.z`` has logs as version N applied them, with a prefix of the state's digest after each
entry. A changed rule must keep its old form for them: ``if tables.version >= COMMAND_VERSION`` selects the new one.
"""

from __future__ import annotations

import zlib
from dataclasses import replace
from pathlib import Path

import msgpack
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from ringraft.state import commands as ops
from ringraft.state.encoding.codec import decode_entry, encode_entry
from ringraft.state.encoding.versions import fit_to_version
from ringraft.state.machine import StateMachine
from ringraft.state.model import BASELINE, COMMAND_VERSION, Command, Entry
from ringraft.state.records import VoterTable
from tests.state.strategies import (
    capabilities,
    commands,
    entries_of,
    items,
    names,
    nodes,
    payloads,
    tokens,
    with_current_tokens,
)

GOLDEN = Path(__file__).parent.parent / "golden"
LOG_COUNT = 200
DIGEST_CHARS = 8

alone = items.map(lambda new: replace(new, depends_on=(), strict=False, target_node=None, not_before_wall_ms=None))
of_workers = st.one_of(
    st.builds(ops.Add, alone),
    st.builds(ops.Claim, nodes, st.none(), st.integers(1, 3), st.none(), capabilities),
    st.builds(ops.Claim, nodes, st.none(), st.integers(1, 3), st.none(), capabilities),
    st.builds(ops.Start, names, tokens),
    st.builds(ops.Complete, names, tokens, payloads, spawn=st.lists(alone, max_size=2).map(tuple)),
    st.builds(ops.Fail, names, tokens, st.just("it broke"), st.booleans()),
).map(Command)
"""The most common commands. The others come from ``strategies``, except for ``ResetQueue``."""
rare = commands.filter(lambda command: not isinstance(command.op, ops.ResetQueue))
turns = st.sampled_from([of_workers, of_workers, of_workers, rare]).flatmap(lambda kind: kind)
busy = st.tuples(st.sampled_from([0, 10, 500, 500, 2_000, 7_000]), st.lists(turns, max_size=6).map(tuple))

RecordedLog = list[tuple[bytes, str]]
"""Each encoded entry of a log, with a prefix of the digest after it."""


def record_logs(version: int) -> list[RecordedLog]:
    """Random logs in which nothing is newer than ``version``, as this program applies them."""
    logs: list[RecordedLog] = []
    table = VoterTable({}, "", 0, version)

    @settings(
        max_examples=LOG_COUNT, derandomize=True, database=None, deadline=None, suppress_health_check=list(HealthCheck)
    )
    @given(st.lists(busy, min_size=30, max_size=50).map(entries_of))
    def record_one(log: list[Entry]) -> None:
        machine, recorded = StateMachine(strict=True, version=version), []
        for index, entry in enumerate(log, 1):
            sent = with_current_tokens(entry, machine)
            known = tuple(
                [one for command in sent.commands if isinstance(one := fit_to_version(command, table), Command)]
            )
            sent = Entry(sent.log_ms, sent.wall_ms, sent.epoch, known)
            machine.apply(index, sent)
            recorded.append((encode_entry(sent), machine.digest()[:DIGEST_CHARS]))
        logs.append(recorded)

    record_one()
    return logs


@pytest.mark.parametrize("version", range(BASELINE, COMMAND_VERSION))
def test_logs_of_a_released_version_give_the_recorded_digests(version: int, request: pytest.FixtureRequest) -> None:
    path = GOLDEN / f"lives_v{version}.msgpack.z"
    if request.config.getoption("--rewrite") and not path.exists():
        path.write_bytes(zlib.compress(msgpack.packb(record_logs(version)), 9))
    for number, recorded in enumerate(msgpack.unpackb(zlib.decompress(path.read_bytes()))):
        machine = StateMachine(strict=True, version=version)
        for index, (encoded, digest) in enumerate(recorded, 1):
            entry = decode_entry(encoded)
            machine.apply(index, entry)
            kinds = ", ".join(type(command.op).__name__ for command in entry.commands)
            assert machine.digest()[:DIGEST_CHARS] == digest, (
                f"entry {index} ({kinds or 'time'}) of log {number} gives a different state than in version {version}: "
                f"the new rule is for `tables.version >= {COMMAND_VERSION}` only"
            )
