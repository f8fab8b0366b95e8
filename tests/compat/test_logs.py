"""The logs that each release's own tests applied still give the state that they gave in that release.

Otherwise an upgraded voter would differ from the others. ``record_logs.py`` recorded the files.
"""

from __future__ import annotations

import functools
from typing import NamedTuple

import pytest

from ringraft.state.encoding.codec import decode_entry
from ringraft.state.encoding.versions import OPS, TAGS
from ringraft.state.machine import StateMachine
from ringraft.state.model import COMMAND_VERSION, Done
from tests.breadth import by_tier
from tests.compat.recorded_logs import digest_of, read_logs
from tests.compat.releases import LAST, RELEASES

pytestmark = pytest.mark.timeout(1800)

LAST_LOGS_STEP = by_tier(4, long=1)
OLDER_LOGS_STEP = by_tier(30, long=1)
"""Of the last release and of those before it, one log in so many is replayed."""


class Replay(NamedTuple):
    differences: list[str]
    """The first entry of each log that gives another state."""
    accepted: set[str]
    """The commands that took effect at the release's own version."""


@functools.cache
def replay(name):
    release, found = RELEASES[name], Replay([], set())
    step = LAST_LOGS_STEP if name == LAST else OLDER_LOGS_STEP
    for log in read_logs(release.directory / "logs.msgpack.xz")[::step]:
        machine = StateMachine(strict=True, version=log.version)
        with log.sizes_set():
            for (index, encoded), digest in zip(log.entries, log.digests, strict=True):
                entry = decode_entry(encoded)
                tags = [TAGS[type(command.op)] for command in entry.commands]
                outcomes = machine.apply(index, entry).outcomes
                if digest_of(machine) != digest:
                    found.differences.append(f"{log.test}: entry {index} {tags} at version {machine.tables.version}")
                    break
                if machine.tables.version == release.command_version:
                    found.accepted.update(tag for tag, one in zip(tags, outcomes, strict=True) if isinstance(one, Done))
    return found


@pytest.mark.parametrize("name", RELEASES)
def test_the_logs_of_a_release_give_its_digests(name):
    differences = replay(name).differences
    advice = f"a changed rule or constant is for `tables.version >= {COMMAND_VERSION}` only"
    assert not differences, "\n".join([f"{len(differences)} logs of {name} differ: {advice}", *differences])


@pytest.mark.long
@pytest.mark.parametrize("name", RELEASES)
def test_every_command_of_a_release_takes_effect_in_one_of_its_logs(name):
    released = {tag for tag, op in OPS.items() if op.declared.since <= RELEASES[name].command_version}
    missing = sorted(released - replay(name).accepted)
    assert not missing, f"record tests of {name} that apply {missing}"


def test_every_closed_version_has_its_release():
    versions = [release.command_version for release in RELEASES.values()]
    assert versions == list(range(versions[0], COMMAND_VERSION))
