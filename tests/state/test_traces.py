"""Runs the readable traces in ``tests/testdata/state``. ``pytest --rewrite`` accepts a changed output."""

from pathlib import Path

import pytest

from ringraft.state.machine import StateMachine
from ringraft.state.model import COMMAND_VERSION
from tests.state.trace_language import run_file

FILES = sorted((Path(__file__).parent.parent / "testdata" / "state").rglob("*.txt"))


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_trace_output_matches_the_file(path: Path, request: pytest.FixtureRequest) -> None:
    version = 12 if path.parent.name == "version_12" else COMMAND_VERSION
    text, trace = run_file(path, version)
    if request.config.getoption("--rewrite"):
        path.write_text(text)
    assert text == path.read_text()

    again = StateMachine(strict=True, version=version)
    for index, entry in trace.entries:
        again.apply(index, entry)
    assert again.digest() == trace.machine.digest()
    assert StateMachine.restore(trace.machine.snapshot()).digest() == trace.machine.digest()


def test_there_are_traces() -> None:
    assert len(FILES) >= 10
