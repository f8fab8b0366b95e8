"""``ringraft events post``: against a real cluster and webhook receiver, and against scripted responses."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest

from ringraft.cli.cluster import events
from ringraft.client import ApiError, Unreachable
from tests.cli.kit import Command


class Receiver(HTTPServer):
    """A webhook receiver that accepts ``wants`` events and then answers 410 Gone."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), ReceiverHandler)
        self.wants = 0
        self.accepted: list[dict[str, Any]] = []


class ReceiverHandler(BaseHTTPRequestHandler):
    server: Receiver

    def do_POST(self) -> None:
        event = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        is_wanted = self.server.wants > 0
        self.server.wants -= 1
        if is_wanted:
            self.server.accepted.append(event)
        self.send_response(204 if is_wanted else 410)
        self.end_headers()

    def log_message(self, format: str, *args: Any) -> None:
        """Silence the server's request log."""


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    with Receiver() as server:
        thread = threading.Thread(target=server.serve_forever, daemon=True)
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def test_events_are_posted_once_each_across_a_restart(live: Command, receiver: Receiver, tmp_path: Path) -> None:
    for name in ("a", "b", "c", "d"):
        assert live("work", "add", "t-echo", "--id", f"hook-{name}")[0] == 0
    secret, position = tmp_path / "secret", tmp_path / "position"
    position.write_text("0\n")
    options = ("--secret-file", str(secret), "--position", str(position), "--type", "WORK_ADDED")
    url = f"http://127.0.0.1:{receiver.server_port}/hook"
    for receiver.wants in (1, 2):
        code, _, err = live("events", "post", url, *options)
        assert (code, "410 Gone, so no more events" in err) == (0, True)
    seqs = [event["seq"] for event in receiver.accepted]
    assert len(seqs) == 3
    assert seqs == sorted(set(seqs))
    assert {event["type"] for event in receiver.accepted} == {"WORK_ADDED"}
    assert secret.read_text().startswith("whsec_")
    assert secret.stat().st_mode & 0o777 == 0o600


def test_invalid_url_secret_or_position_file_is_a_usage_error(live: Command, tmp_path: Path) -> None:
    bad = tmp_path / "bad"
    bad.write_text("password\n")
    assert live("events", "post", "example.com", "--secret-file", str(bad))[0] == 2
    code, _, err = live("events", "post", "http://127.0.0.1:1", "--secret-file", str(bad))
    assert (code, "whsec_" in err) == (2, True)
    good = tmp_path / "good"
    code, _, err = live("events", "post", "http://127.0.0.1:1", "--secret-file", str(good), "--position", str(bad))
    assert (code, "delete it" in err) == (2, True)


class ScriptedClient:
    """A fake client that answers ``GET /events`` with scripted responses or errors."""

    def __init__(self, *answers: dict[str, Any] | Exception) -> None:
        self.answers = list(answers)
        self.cursors: list[str] = []

    async def get(self, path: str, *, params: dict[str, str], wait_s: float) -> dict[str, Any]:
        self.cursors.append(params["since"])
        answer = self.answers.pop(0)
        if isinstance(answer, Exception):
            raise answer
        return answer


async def test_first_start_skips_old_events_and_an_outage_skips_none(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(events, "RETRY_S", 0.0)
    one = {"seq": 95, "type": "WORK_ADDED", "data": {}}
    client: Any = ScriptedClient(
        {"items": [], "next": 70, "lost": True},
        {"items": [], "next": 70, "lost": False},
        Unreachable("no node answers", "not_applied"),
        {"items": [], "next": 70, "lost": False},
        {"items": [one], "next": 95, "lost": True},
        ApiError(403, {"code": "forbidden"}),
    )
    pages = events._pages(client, None)
    assert await anext(pages) == {"items": [], "next": 70}, "the start position is yielded before any event"
    assert (await anext(pages))["items"] == [{"seq": 70, "type": "lost", "data": {}}, one]
    with pytest.raises(ApiError):
        await anext(pages)
    assert client.cursors == [0, 70, 70, 70, 70, 95]
