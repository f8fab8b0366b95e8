"""The words of a failed program that become its error."""

import pytest

from ringraft.archive.failures import signature
from ringraft.worker.reporting.logs import ItemLog

TRACEBACK = """Traceback (most recent call last):
  File "job.py", line 9, in <module>
    fetch(url)
  File "job.py", line 4, in fetch
    raise HTTPError(status)
    ^^^^^^^^^^^^^^^^^^^^^^^
HTTPError: HTTP {}
"""


@pytest.fixture
def words_of(tmp_path):
    def words_of(output):
        with ItemLog(tmp_path / "log") as log:
            log.write(output.encode())
            log.flush()
            return log.last_words(200)

    return words_of


@pytest.mark.parametrize("rank", ["", "[rank3]: "])
def test_programs_with_one_last_line_are_told_apart_by_their_exceptions(words_of, rank):
    traceback = "".join(rank + line for line in TRACEBACK.splitlines(keepends=True))
    missing, busy = (words_of(f"{traceback.format(status)}Check your connection.\n") for status in (404, 503))
    assert missing == "HTTPError: HTTP 404 … Check your connection."
    assert signature(missing) != signature(busy)


def test_a_last_line_stands_alone_if_it_is_the_exception_or_there_is_none(words_of):
    assert words_of(TRACEBACK.format(503) + TRACEBACK.format(404)) == "HTTPError: HTTP 404"
    assert words_of("loading\nno such file\n") == "no such file"
