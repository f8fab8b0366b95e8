"""An old log leaves the old state: voters of different releases apply what they agreed on alike.

``tests/golden/lives_vN.msgpack`` has logs as version N applied them, with the start of the state's digest after each
entry. A rule that changes keeps its old form for them: ``if tables.version >= COMMAND_VERSION`` picks the new one.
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
from tests.state.drive import capabilities, commands, entries_of, held_tokens, items, names, nodes, payloads, tokens

GOLDEN = Path(__file__).parent.parent / "golden"
LIVES = 200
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
"""What a queue hears most; the rest is what ``drive`` draws, except that nobody empties the queue."""
rare = commands.filter(lambda command: not isinstance(command.op, ops.ResetQueue))
turns = st.sampled_from([of_workers, of_workers, of_workers, rare]).flatmap(lambda kind: kind)
busy = st.tuples(st.sampled_from([0, 10, 500, 500, 2_000, 7_000]), st.lists(turns, max_size=6).map(tuple))

Life = list[tuple[bytes, str]]
"""Each entry of a log, and how the digest begins after it."""


def lives_of(version: int) -> list[Life]:
    """Random logs in which nothing is newer than ``version``, as this program applies them."""
    lives: list[Life] = []
    table = VoterTable({}, "", 0, version)

    @settings(
        max_examples=LIVES, derandomize=True, database=None, deadline=None, suppress_health_check=list(HealthCheck)
    )
    @given(st.lists(busy, min_size=30, max_size=50).map(entries_of))
    def live(log: list[Entry]) -> None:
        machine, life = StateMachine(strict=True, version=version), []
        for index, entry in enumerate(log, 1):
            told = held_tokens(entry, machine)
            known = tuple(
                [one for command in told.commands if isinstance(one := fit_to_version(command, table), Command)]
            )
            told = Entry(told.log_ms, told.wall_ms, told.epoch, known)
            machine.apply(index, told)
            life.append((encode_entry(told), machine.digest()[:DIGEST_CHARS]))
        lives.append(life)

    live()
    return lives


@pytest.mark.parametrize("version", range(BASELINE, COMMAND_VERSION))
def test_the_log_of_a_closed_version_leaves_the_state_that_it_left_then(
    version: int, request: pytest.FixtureRequest
) -> None:
    path = GOLDEN / f"lives_v{version}.msgpack.z"
    if request.config.getoption("--rewrite") and not path.exists():
        path.write_bytes(zlib.compress(msgpack.packb(lives_of(version)), 9))
    for number, life in enumerate(msgpack.unpackb(zlib.decompress(path.read_bytes()))):
        machine = StateMachine(strict=True, version=version)
        for index, (encoded, digest) in enumerate(life, 1):
            entry = decode_entry(encoded)
            machine.apply(index, entry)
            kinds = ", ".join(type(command.op).__name__ for command in entry.commands)
            assert machine.digest()[:DIGEST_CHARS] == digest, (
                f"entry {index} ({kinds or 'time'}) of life {number} leaves another state than version {version} left: "
                f"the new rule is for `tables.version >= {COMMAND_VERSION}` only"
            )
