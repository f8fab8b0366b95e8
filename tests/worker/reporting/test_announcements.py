"""What the lines about a program's command cost in requests."""

import asyncio

import pytest

from ringraft.data.output import Update
from ringraft.worker.reporting import capture
from ringraft.worker.reporting.logs import ItemLog
from tests.waiting import HANG_S, until
from tests.worker.cluster import leased

LINE = "ringraft: command: play"


class Voter:
    def __init__(self):
        self.uploads = []

    async def post(self, path, body, **options):
        updates = [Update.from_json(one) for one in body["updates"]]
        self.uploads += [(one.work_id, one.data.decode()) for one in updates]
        return {"items": [one.end._asdict() for one in updates]}


@pytest.fixture
async def worker(tmp_path, monkeypatch):
    monkeypatch.setattr(capture, "UPLOAD_S", 0.01)
    monkeypatch.setattr(capture, "CLOSE_S", HANG_S)
    voter = Voter()
    uploader = capture.Uploader("w1", voter)
    logs = []

    def attempt(work_id):
        logs.append(log := ItemLog(tmp_path / work_id))
        output = uploader.capture(leased(work_id=work_id))
        output.follow(log)
        return log, output

    uploading = asyncio.create_task(uploader.run())
    yield attempt, voter.uploads
    uploading.cancel()
    for log in logs:
        log.close()


async def test_the_lines_cause_no_upload_before_a_short_program_prints_or_ends(worker, monkeypatch):
    monkeypatch.setattr(capture, "ANNOUNCEMENT_S", HANG_S, raising=False)
    attempt, uploads = worker
    (silent, output), (printing, _) = attempt("silent"), attempt("printing")
    silent.announce(LINE)
    printing.announce(LINE)
    printing.write(b"hello\n")
    await until(lambda: uploads)
    assert uploads == [("printing", f"{LINE}\nhello\n")]
    await output.close()
    assert uploads[1:] == [("silent", f"{LINE}\n")]


async def test_the_lines_of_a_long_silent_program_are_uploaded_while_it_runs(worker, monkeypatch):
    monkeypatch.setattr(capture, "ANNOUNCEMENT_S", 0.01, raising=False)
    attempt, uploads = worker
    attempt("a")[0].announce(LINE)
    assert await until(lambda: uploads) == [("a", f"{LINE}\n")]
