"""Serving the dashboard's files: without authentication, and under a strict content security policy."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from ringraft.auth.principals import Credentials, Principal, Role
from tests.api.fake_node import SECRET, ApiClient, FakeNode, one_node

WEB = Path(__file__).resolve().parents[2] / "ringraft" / "web"
TOKENS = {"reader-token": Principal("reader", Role.READER)}


@pytest.fixture
async def node() -> AsyncIterator[FakeNode]:
    async with one_node(credentials=Credentials(SECRET, TOKENS)) as node:
        yield node


async def test_every_file_is_served_unchanged_without_authentication(node: FakeNode) -> None:
    async with ApiClient(node, None) as asker:
        for file in WEB.rglob("*.*"):
            path = "/" if file.name == "index.html" else f"/web/{file.relative_to(WEB)}"
            async with asker.session.get(node.url + path) as answer:
                assert answer.status == 200
                assert await answer.read() == file.read_bytes()
                policy = answer.headers["Content-Security-Policy"]
                assert policy.startswith("default-src 'self';") and "unsafe" not in policy and "http" not in policy
                assert answer.headers["X-Content-Type-Options"] == "nosniff"
                tag = {"If-None-Match": answer.headers["ETag"]}
            async with asker.session.get(node.url + path, headers=tag) as answer:
                assert (answer.status, await answer.read()) == (304, b"")
        for path in ("/web/", "/web/nope.js", "/web/../app.js", "/web/%2e%2e/__init__.py"):
            async with asker.session.get(node.url + path) as answer:
                assert answer.status == 401, path


def test_the_files_name_no_other_host_and_inject_no_html() -> None:
    """The files contain nothing that the content security policy would block at run time."""
    for file in WEB.rglob("*.*"):
        text = file.read_text("utf-8")
        hosts = set(re.findall(r"(?:https?:)?//[a-z0-9.-]+\.[a-z]+", text))
        # uPlot's header names its repository.
        assert hosts <= {"http://www.w3.org"} or "vendor" in file.parts, file.name
        banned = r"innerHTML|outerHTML|insertAdjacentHTML|document\.write|\beval\(|new Function|setTimeout\(['\"]"
        assert re.findall(banned, text) == [], file.name
    page = (WEB / "index.html").read_text("utf-8")
    assert re.findall(r"<style|\sstyle=|\son[a-z]+=|<script(?![^>]*\ssrc=)", page) == []


def test_every_type_of_event_has_a_sentence() -> None:
    source = "".join(file.read_text("utf-8") for file in (WEB.parent / "state").rglob("*.py"))
    emitted = set(re.findall(r'"([A-Z]+(?:_[A-Z]+)+)"', source))
    # These event types are built from parts at run time.
    emitted |= {f"SCHEDULE_{verb}" for verb in ("PAUSED", "RESUMED", "FIRED", "SKIPPED", "REFUSED")}
    emitted |= {f"CAMPAIGN_{verb}" for verb in ("PAUSED", "RESUMED", "CANCELLED")}
    emitted |= {f"GAMES_{verb}" for verb in ("EXCLUDED", "INCLUDED")}
    described = set(re.findall(r"^  ([A-Z_]+): ", (WEB / "events.js").read_text("utf-8"), re.MULTILINE))
    assert described == emitted


async def test_whoami_says_the_role(node: FakeNode) -> None:
    async with ApiClient(node, None) as asker:
        assert (await asker.get("/whoami"))[0] == 401
    async with ApiClient(node, "reader-token") as asker:
        _, identity, _ = await asker.get("/whoami")
        assert identity == {"name": "reader", "role": "reader", "node_id": None, "includes": ["reader"]}
    async with ApiClient(node) as asker:
        assert {"admin", "submitter", "worker"} <= set((await asker.get("/whoami"))[1]["includes"])


async def test_admin_requests_from_another_origin_are_refused(node: FakeNode) -> None:
    own = node.url.lower()
    async with ApiClient(node) as asker:
        assert (await asker.post("/election/transfer", {"to": "n1"}, headers={"Origin": own}))[0] == 200
        for headers in (
            {"Origin": "http://evil.example"},
            {"Origin": "null"},
            {"Origin": own.replace("http:", "ftp:")},
            # DNS rebinding: Origin and Host agree, but the host name is not one of this node's.
            {"Origin": "http://evil.example:8770", "Host": "evil.example:8770"},
            {"Origin": own.rpartition(":")[0]},
        ):
            status, body, _ = await asker.post("/election/transfer", {"to": "n1"}, headers=headers)
            assert (status, body["code"]) == (403, "forbidden"), headers
