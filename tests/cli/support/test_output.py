"""Formatting of durations and of programs' output."""

from __future__ import annotations

import pytest

from ringraft.cli.support.output import age, ago, format_duration, log_text


@pytest.mark.parametrize(
    ("seconds", "expected"),
    [
        (0.34, "340 ms"),
        (1.0, "1 s"),
        (119, "119 s"),
        (180, "3 min"),
        (7300, "2 h"),
        (400_000, "5 d"),
        (-1, "0 ms"),
        (None, None),
    ],
)
def test_durations_are_formatted_in_one_unit(seconds: float | None, expected: str | None) -> None:
    assert format_duration(seconds) == expected


def test_program_output_keeps_colours_and_escapes_other_controls() -> None:
    text = "\x1b[31mred\x1b[0m 5%\r9%\n\x1b[2J\x1b]52;c;cm0gLXJm\x07"
    assert log_text(text) == "\x1b[31mred\x1b[0m 5%\r9%\n\\x1b[2J\\x1b]52;c;cm0gLXJm\\x07"


def test_a_missing_time_has_no_age():
    assert (ago(None), age(None)) == (None, None)
