"""The process log has one line per record."""

import logging

from ringraft.telemetry.process_log import FORMAT, OneLine


def test_control_characters_in_log_lines_are_escaped():
    record = logging.LogRecord("ringraft.x", logging.INFO, "", 0, "claimed node=%s", ("w1\nFAKE\x1b[31m",), None)
    line = OneLine(FORMAT).format(record)
    assert "\n" not in line
    assert "\x1b" not in line
    assert "w1\\nFAKE\\x1b[31m" in line


def test_a_traceback_is_indented_below_its_log_line():
    try:
        raise ValueError("bad\nnews")
    except ValueError as fault:
        record = logging.LogRecord(
            "ringraft.x", logging.ERROR, "", 0, "failed", (), (type(fault), fault, fault.__traceback__)
        )
    lines = OneLine(FORMAT).format(record).split("\n")
    assert lines[0].endswith("ERROR ringraft.x failed")
    assert all(line.startswith("    ") for line in lines[1:])
