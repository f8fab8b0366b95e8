"""The types of the values that ``work add`` reads from CSV cells and arguments."""

import json

import pytest

from ringraft.cli.support.exits import CommandFailed
from ringraft.cli.support.items import parse_pairs
from ringraft.cli.work import from_file


def column(tmp_path, name, cells, *text, commas=None):
    (tmp_path / "a.csv").write_text("".join(f"{cell};x\n" for cell in (name, *cells)))
    table = from_file.read(str(tmp_path / "a.csv"), commas)
    found = from_file.items_of(table, text, {"work_type": "t", "config": {}})
    return json.dumps([item["config"][name] for item in found])


@pytest.mark.parametrize(
    ("name", "cells", "wanted"),
    [
        ("lr", [".5", "+0.1", "-.25", "5.", "+3", "1E-3", ".1e+2", "\N{MINUS SIGN}2"],
         [0.5, 0.1, -0.25, 5.0, 3, 0.001, 10.0, -2]),
        ("lr", ["0.10", "0.1", "1.0", "auto"], [0.1, 0.1, 1.0, "auto"]),
        ("lr", ["\uff10\uff0e\uff15"], [0.5]),
        ("scale", ["1.10", "1.25", "2.00"], [1.1, 1.25, 2.0]),
        ("x1", ["007", "1_000", "NaN", "1e999", "9" * 20, "9" * 5000, "+", ".", "\u0663"], None),
        ("label", ["1.10"], None),
        ("Run ID", ["12e3", "5"], None),
        ("engine_version", ["1.9", "1.10", "2"], None),
        ("engine", ["1.1", "1.10", "2"], None),
        ("engine", ["1.10", "1.10.2"], None),
        ("version", ["1", "2"], [1, 2]),
        ("grid", ["1e3"], [1000.0]),
    ],
)  # fmt: skip
def test_numbers_are_decoded_and_labels_keep_their_spelling(tmp_path, capsys, name, cells, wanted):
    assert column(tmp_path, name, cells) == json.dumps(wanted or cells)
    assert not capsys.readouterr().err


def test_a_decimal_comma_needs_no_leading_zero(tmp_path):
    assert column(tmp_path, "lr", [",5", "+0,1"], commas="decimal") == "[0.5, 0.1]"


def test_a_number_that_may_be_a_label_is_reported_with_the_way_to_keep_it(tmp_path, capsys):
    assert column(tmp_path, "engine", ["1.9", "1.10"]) == "[1.9, 1.1]"
    assert "--text engine" in " ".join(capsys.readouterr().err.split())
    assert column(tmp_path, "engine", ["1.9", "1.10"], "engine") == '["1.9", "1.10"]'
    with pytest.raises(CommandFailed, match="its columns are engine, x"):
        column(tmp_path, "engine", ["1.9"], "motor")


def test_arguments_are_decoded_like_cells():
    words = ["lr=.5", "d=+0.1", "label=1.10", "scale=1.10", 'a="1.10"', "id=7"]
    assert dict(parse_pairs(words)) == {"lr": 0.5, "d": 0.1, "label": "1.10", "scale": 1.1, "a": "1.10", "id": 7}
