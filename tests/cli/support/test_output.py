"""Formatting of durations and of programs' output."""

from __future__ import annotations

import pytest

from ringraft.cli.support.output import format_duration, log_text


@pytest.mark.parametrize(
    ("seconds", "said"),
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
def test_spans_are_said_as_people_do(seconds: float | None, said: str | None) -> None:
    assert format_duration(seconds) == said


def test_a_log_keeps_its_colours_and_moves_no_cursor_of_a_terminal() -> None:
    text = "\x1b[31mred\x1b[0m 5%\r9%\n\x1b[2J\x1b]52;c;cm0gLXJm\x07"
    assert log_text(text) == "\x1b[31mred\x1b[0m 5%\r9%\n\\x1b[2J\\x1b]52;c;cm0gLXJm\\x07"
