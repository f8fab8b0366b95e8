"""Every test file runs in one tier and one part, and ``bin/test`` passes its options on."""

import re
import shutil
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests import tiers
from tests.tiers import PARTS, STARTED_FIRST, TESTS, TIERS

ROOT = TESTS.parent


def chosen(files, **given):
    option = SimpleNamespace(**{"part": None, "rest": False, "long": False, "file_or_dir": [], "keyword": ""} | given)
    return [file for file in files if tiers.is_chosen(file, SimpleNamespace(option=option))]


def test_each_file_is_in_one_tier_and_one_part_and_so_is_a_new_one():
    files = sorted([*TESTS.rglob("test_*.py"), TESTS / "new/test_new.py", TESTS / "integration/test_new.py"])
    only_long = [file for file in files if tiers.group_of(file, TIERS) == "long"]
    assert sorted(chosen(files) + chosen(files, rest=True) + only_long) == files
    assert sorted(file for part in PARTS for file in chosen(files, long=True, part=part)) == files
    assert chosen(files, long=True) == chosen(files, file_or_dir=["tests"]) == chosen(files, keyword="x") == files


@pytest.mark.parametrize("entries", [sum(TIERS.values(), ()), sum(PARTS.values(), ()), STARTED_FIRST])
def test_each_entry_exists_and_is_listed_once(entries):
    assert [entry for entry in entries if not (TESTS / entry).exists() or entries.count(entry) > 1] == []


def test_the_tests_that_a_guarantee_names_are_in_the_default_tier():
    page = (ROOT / "docs/reference/guarantees.md").read_text()
    named = [ROOT / name for name in re.findall(r"tests/[\w/]+\.py", page)]
    assert named and chosen(named) == named


def test_a_seed_gives_one_order_that_keeps_each_file_together():
    items = [SimpleNamespace(path=Path(file), name=number) for file in "abcdef" for number in range(10)]
    shuffled = tiers.ordered(items, 1)
    assert tiers.ordered(items, None) == items
    assert shuffled == tiers.ordered(items, 1) != tiers.ordered(items, 2)
    assert sorted(shuffled, key=lambda item: (item.path, item.name)) == items
    files = [item.path for item in shuffled[::10]]
    assert files != sorted(files) and shuffled == sorted(shuffled, key=lambda item: files.index(item.path))
    assert tiers.ordered(items[:10], 1) == [item for item in shuffled if item.path == Path("a")] != items[:10]


@pytest.mark.parametrize(
    ("given", "passed"),
    [
        (["--long", "sim", "-x"], r"--long --part=sim -x"),
        (["--long", "bin", "-k", "a b"], r"--long bin -k a b"),
        (["--long", "tests/a.py::test_b"], r"--long tests/a.py::test_b"),
        (["--shuffle", "bin"], r"--shuffle=\d+ bin"),
        (["--shuffle=7"], r"--shuffle=7"),
    ],
)
def test_bin_test_tells_a_part_from_a_path_and_picks_a_seed(tmp_path, given, passed):
    (tmp_path / "bin").mkdir()
    shutil.copy(ROOT / "bin/test", tmp_path / "bin")
    (tmp_path / "bin/environment.sh").write_text(f"python=echo root={tmp_path}")
    done = subprocess.run(["sh", tmp_path / "bin/test", *given], capture_output=True, text=True, check=True)
    assert re.search(rf"^-m pytest .* {passed}$", done.stdout, re.MULTILINE), done.stdout
