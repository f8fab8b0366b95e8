"""The file of games that a failed training's error is given."""

import gzip
from pathlib import Path

import pytest

from ringraft.worker.files.suspects import suspect_in
from ringraft.worker.files.window import link_names
from ringraft.worker.task import WINDOW_FILE

CUT_SHORT = "EOFError: Compressed file ended before the end-of-stream marker was reached"


@pytest.fixture
def suspect(tmp_path):
    """File 2 lacks its last 9 bytes. All but file 4 have the same name."""
    paths = [tmp_path / "windows" / f"{n}-{n:064x}-9" / ("own.gz" if n == 4 else "games.gz") for n in range(1, 5)]
    for number, path in enumerate(paths, 1):
        path.parent.mkdir(parents=True)
        path.write_bytes(gzip.compress(b"game %d" % number)[: -9 if number == 2 else None])
    (tmp_path / WINDOW_FILE).write_text("".join(f"{path}\n" for path in paths))

    def find(output, windows=tmp_path / "windows"):
        found = suspect_in(output.format(*paths), tmp_path, windows)
        return found and (found.name, int(found.sha256, 16))

    return find


@pytest.mark.parametrize(
    ("output", "found"),
    [
        ("reading {0}\nreading '{2}'\nValueError", ("games.gz", 3)),
        ("cannot read own.gz.", ("own.gz", 4)),
        ("cannot read games.gz", ("games.gz", 2)),
        (CUT_SHORT, ("games.gz", 2)),
        ("CUDA out of memory", None),
    ],
)
def test_it_is_the_file_that_was_named_last_or_else_the_damaged_one(suspect, output, found):
    assert suspect(output) == found


def test_a_name_in_the_directory_of_links_stands_for_the_linked_file(suspect, tmp_path):
    (tmp_path / "files").mkdir()
    assert [suspect(f"bad: files/{name}") for name in ("games.gz", "games-3.gz")] == [
        ("games.gz", 1),
        ("games-3.gz", 3),
    ]
    assert suspect(CUT_SHORT) == ("games-2.gz", 2)


def test_a_stable_name_stands_for_the_linked_file(suspect, tmp_path):
    (tmp_path / "files").mkdir()
    names = list(link_names(map(Path, (tmp_path / WINDOW_FILE).read_text().splitlines()), are_stable=True))
    for name in names:
        (tmp_path / "files" / name).touch()
    assert [suspect(f"bad: files/{names[2]}"), suspect(CUT_SHORT)] == [(names[2], 3), (names[1], 2)]


def test_no_file_outside_the_windows_is_read(suspect, tmp_path):
    assert suspect(CUT_SHORT, tmp_path / "other") is None
