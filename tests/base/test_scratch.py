"""A killed process's temporary directory is removed by the next one, and a running process's is not."""

import subprocess
import sys

import pytest

from ringraft.base.scratch import scratch_directory

HOLDER = """
import pathlib, sys
from ringraft.base.scratch import scratch_directory
with scratch_directory(pathlib.Path(sys.argv[1])) as scratch:
    (scratch / "half").write_text("a backup")
    print(scratch, flush=True)
    sys.stdin.read()
"""


def test_a_directory_lasts_as_long_as_its_process(tmp_path):
    (tmp_path / "daily.backup").write_text("not temporary")
    command = [sys.executable, "-c", HOLDER, str(tmp_path)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as holder:
        half = tmp_path / holder.stdout.readline().strip() / "half"
        with scratch_directory(tmp_path):
            assert half.exists()
        holder.kill()
    assert half.exists()
    with scratch_directory(tmp_path):
        assert not half.exists()
    assert [path.name for path in tmp_path.iterdir()] == ["daily.backup"]


def test_a_directory_is_removed_after_an_error(tmp_path):
    with pytest.raises(KeyError), scratch_directory(tmp_path) as scratch:
        (scratch / "half").touch()
        raise KeyError
    assert list(tmp_path.iterdir()) == []
