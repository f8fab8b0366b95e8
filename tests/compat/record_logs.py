"""Runs a release's own tests and records the logs that they apply, which ``test_logs.py`` then replays.

    cd CHECKOUT_OF_THE_RELEASE
    PYTHONPATH=. python PATH/TO/record_logs.py PATH/TO/compat/COMMIT tests/state tests/api/training ...

The further arguments go to pytest. Only state machines in the tests' own process are seen. Logs of other tests that the
file already has are kept.

Tests patch constants and tables. So the digests are computed afterwards, by the release as it was shipped.
"""

from __future__ import annotations

import importlib
import sys
from contextlib import suppress
from dataclasses import fields, is_dataclass, replace
from pathlib import Path
from weakref import WeakKeyDictionary

import pytest
from recorded_logs import SIZES, Log, digest_of, read_logs, write_logs

from ringraft.state.machine import StateMachine

ENTRIES_MAX = 600
BYTES_MAX = 200_000
"""A longer log is cut off, to keep the file small and the replay short."""
LOGS_PER_TEST = 2
"""A property test applies hundreds of logs. Its longest ones are kept."""

IS_FIRST_RELEASE = Path("ringraft/state/opcodes.py").exists()
COMMAND_VERSION = importlib.import_module(
    f"ringraft.state.{'opcodes' if IS_FIRST_RELEASE else 'model'}"
).COMMAND_VERSION
codec = importlib.import_module("ringraft.state.codec" if IS_FIRST_RELEASE else "ringraft.state.encoding.codec")


def current_sizes():
    found = {}
    for name, module in SIZES.items():
        if module in sys.modules:
            found[name] = getattr(sys.modules[module], name)
    return found


class Recorder:
    """A pytest plugin that collects the entries of every state machine."""

    def __init__(self):
        self.logs = []
        self.shipped_sizes = current_sizes()
        self.test = ""
        self.by_machine = WeakKeyDictionary()
        self.of_test = []
        self.by_snapshot = {}
        """The log that led to each snapshot, by its digest. A restored machine continues it."""

    def log_of(self, machine):
        """None for a machine that was restored from a snapshot of unknown origin."""
        if machine not in self.by_machine:
            log = None
            if machine.index == 0:
                log = Log(self.test, machine._tables.version, {}, [])
            elif before := self.by_snapshot.get(machine.digest()):
                log = before._replace(entries=list(before.entries))
            self.by_machine[machine] = log
            if log is not None:
                self.of_test.append(log)
        return self.by_machine[machine]

    def note_entry(self, machine, index, entry):
        log = self.log_of(machine)
        if log is not None and len(log.entries) < ENTRIES_MAX:
            log.entries.append((index, entry))
            log.sizes.update(current_sizes().items() - self.shipped_sizes.items())

    def note_snapshot(self, machine):
        if log := self.log_of(machine):
            self.by_snapshot[machine.digest()] = log._replace(entries=list(log.entries))

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item):
        apply, snapshot = StateMachine.apply, StateMachine.snapshot

        def noting_apply(machine, index, entry):
            self.note_entry(machine, index, entry)
            return apply(machine, index, entry)

        def noting_snapshot(machine):
            self.note_snapshot(machine)
            return snapshot(machine)

        self.test, self.of_test, self.by_snapshot = item.nodeid, [], {}
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(StateMachine, "apply", noting_apply)
            patch.setattr(StateMachine, "snapshot", noting_snapshot)
            result = yield
        self.logs += without_prefixes(self.of_test)[:LOGS_PER_TEST]
        return result


def without_prefixes(logs):
    """The logs that are not the beginning of another one, longest first."""
    kept = []
    for log in sorted(logs, key=lambda log: -len(log.entries)):
        alike = (other for other in kept if (other.version, other.sizes) == (log.version, log.sizes))
        if log.entries and not any(other.entries[: len(log.entries)] == log.entries for other in alike):
            kept.append(log)
    return kept


def plain(value):
    """Some tests pass named tuples, where the codec takes only plain ones."""
    if isinstance(value, tuple):
        return tuple(map(plain, value))
    if is_dataclass(value):
        return replace(value, **{one.name: plain(getattr(value, one.name)) for one in fields(value) if one.init})
    return value


def encode(entry):
    with suppress(codec.CodecError):
        return codec.encode_entry(entry)
    commands = tuple(type(one)(plain(one.op), one.key) for one in entry.commands)
    return codec.encode_entry(type(entry)(entry.log_ms, entry.wall_ms, entry.epoch, commands))


def with_digests(log):
    """Encode and apply a log, up to the first entry that no voter of this release could have applied."""
    machine = StateMachine(version=log.version)
    entries, digests, size = [], [], 0
    with log.sizes_set():
        for index, entry in log.entries:
            try:
                encoded = encode(entry)
                machine.apply(index, codec.decode_entry(encoded))
            except (codec.CodecError, UnicodeEncodeError, AssertionError) as error:
                print(f"{log.test} is cut off at entry {index}: {error}")
                break
            size += len(encoded)
            if machine.alarms or machine._tables.version > COMMAND_VERSION or size > BYTES_MAX:
                break
            entries.append((index, encoded))
            digests.append(digest_of(machine))
    return log._replace(entries=entries, digests=digests)


def main(target, arguments):
    recorder = Recorder()
    quick = [] if IS_FIRST_RELEASE else ["--quick", "-m", "not long and not process"]
    status = pytest.main(["-q", *quick, *arguments], plugins=[recorder])
    logs = [with_digests(log) for log in recorder.logs]
    target.mkdir(exist_ok=True)
    path = target / "logs.msgpack.xz"
    if path.exists():
        recorded = {log.test for log in logs}
        logs += [log for log in read_logs(path) if log.test not in recorded]
    logs = sorted(without_prefixes(logs), key=lambda log: log.test)
    write_logs(path, logs)
    print(f"{len(logs)} logs, {sum(len(log.entries) for log in logs)} entries, {path.stat().st_size} bytes")
    return status


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]).resolve(), sys.argv[2:]))
