"""A program that prints faster than its output is kept: what is left out early would have been dropped anyway."""

import random

import pytest

from ringraft.worker.reporting import logs
from ringraft.worker.reporting.capture import Uploader
from ringraft.worker.reporting.logs import ItemLog
from tests.waiting import until
from tests.worker.cluster import leased

ITEM = leased()


def followed_log(path):
    log, capture = ItemLog(path), Uploader("w1", None).capture(ITEM)
    capture.follow(log)
    return log, capture


@pytest.mark.parametrize("seed", range(4))
async def test_the_kept_output_is_that_of_a_log_that_skips_nothing(tmp_path, seed):
    draw = random.Random(seed)
    (quick, quick_capture), (plain, plain_capture) = followed_log(tmp_path / "a.log"), followed_log(tmp_path / "b.log")
    plain.skip = None
    output = b"".join(b"%d ringraft: command: %s\n" % (number, b"x" * 100) for number in range(100_000))
    at = 0
    while at < len(output):
        chunk, is_noted = output[at : (at := at + draw.randint(1, 1 << 16))], draw.random() < 0.01
        for log in (quick, plain):
            log.write(chunk)
            if is_noted:
                log.note("a note")
    assert quick.last_line(200) == plain.last_line(200)
    quick.close()
    plain.close()
    assert quick_capture.update("w1") == plain_capture.update("w1")
    kept = quick.path.read_bytes().removeprefix(logs.CUT)
    assert logs.KEPT_BYTES <= len(kept) <= logs.LOG_BYTES_MAX
    assert output.replace(b"command: ", b"command:\t").endswith(kept.replace(b"a note\n", b"")[100:])


async def test_the_last_line_of_a_program_that_falls_silent_is_stored(tmp_path):
    log, capture = followed_log(tmp_path / "a.log")
    with log:
        for _ in range(100):
            log.write(b"x" * 50_000)
        log.write(b"\nwaiting\n")
        await until(lambda: capture.position.size == 5_000_009)
        assert log.path.read_bytes().endswith(b"waiting\n")
