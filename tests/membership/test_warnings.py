"""A repeated warning is logged once."""

import logging

from ringraft.membership.warnings import SUBJECTS_MAX, DedupedWarnings


def test_only_a_changed_message_is_logged_as_a_warning(caplog):
    once, log = DedupedWarnings(), logging.getLogger("once")
    with caplog.at_level(logging.DEBUG):
        for reason in ("stale", "stale", "foreign"):
            once.log(log, "w1", "refused reason=%s", reason)
        once.forget("w1")
        once.log(log, "w1", "refused reason=%s", "foreign")
    assert [record.levelno for record in caplog.records] == [
        logging.WARNING,
        logging.DEBUG,
        logging.WARNING,
        logging.WARNING,
    ]


def test_subjects_are_bounded():
    once, log = DedupedWarnings(), logging.getLogger("once")
    for number in range(SUBJECTS_MAX + 10):
        once.log(log, f"w{number}", "refused")
    assert len(once._logged) <= SUBJECTS_MAX
