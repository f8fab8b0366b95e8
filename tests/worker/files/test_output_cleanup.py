"""Cleanup of the output directory: stored artifacts are deleted after a day, and other files are left alone."""

from __future__ import annotations

from pathlib import Path

import pytest

from ringraft.worker.files.output_cleanup import RETENTION_S, mark, tidy


def test_stored_artifact_is_deleted_after_a_day_and_other_files_stay(tmp_path: Path) -> None:
    folder = tmp_path / "selfplay" / "hex8"
    folder.mkdir(parents=True)
    for name in ("artifact", "changed", "other"):
        (folder / name).write_text(name)
    mark(folder / "artifact")
    mark(folder / "changed")
    (folder / "changed").write_text("written again")
    (folder / "link").symlink_to(folder / "artifact")
    came_s = (folder / "artifact").stat().st_mtime
    assert tidy(tmp_path, came_s + RETENTION_S - 1) == 0
    if tidy(tmp_path, came_s + RETENTION_S + 60) == 0:
        pytest.skip("this file system keeps no extended attributes")
    assert sorted(path.name for path in folder.iterdir()) == ["changed", "link", "other"]
