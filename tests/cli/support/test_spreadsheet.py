"""Cells of ``-o csv``."""

import pytest

from ringraft.cli.support.spreadsheet import cell, plain_number


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (-1.5e-7, "-1.5e-07"), ("-Infinity", "-Infinity"), ("-18446744073709551615", "-18446744073709551615"),
        (None, ""), (True, "true"), ("a-b", "a-b"), (["=1"], '["=1"]'),
        ("=1+1", "'=1+1"), ("-1+1", "'-1+1"), ("+a", "'+a"), (" @a", "' @a"), ("\uff1d1", "'\uff1d1"),
        ("\t=1", "\\t=1"), ("a\r\n=1", "a\\r\\n=1"), ("a; =1", "a;' =1"), (["a;=1"], "[\"a;'=1\"]"),
    ],
)  # fmt: skip
def test_no_text_becomes_a_formula_and_numbers_stay_numbers(value, text):
    assert cell(value) == text


def test_a_number_that_was_formatted_for_people_is_a_number_again():
    assert list(map(plain_number, ["+1,200", "-0.5", "2,3", "pinned", None])) == [1200, -0.5, "2,3", "pinned", None]
