"""A window with more files than a command line holds."""

from pathlib import Path

import pytest

from ringraft.worker.games import stage
from ringraft.worker.task import ArgumentError


def test_a_default_window_is_cut_to_its_newest_files_and_a_chosen_one_is_refused(monkeypatch):
    monkeypatch.setattr(stage, "ARGUMENTS_BYTES_MAX", 35)
    files, notes = [Path(name) for name in "abcde"], []
    assert stage._fitting(files[:3], notes.append, may_cut=False) == files[:3] and not notes
    assert stage._fitting(files, notes.append, may_cut=True) == files[2:]
    assert "newest 3" in notes[0] and "{files_list}" in notes[0]
    with pytest.raises(ArgumentError, match="has 5 paths"):
        stage._fitting(files, notes.append, may_cut=False)
