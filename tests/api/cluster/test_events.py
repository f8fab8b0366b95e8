"""Events as pages, long polls and server-sent events; response headers, health checks and the OpenAPI document."""

from __future__ import annotations

import asyncio
import functools
import json
from collections.abc import AsyncIterator
from typing import Any

import jsonschema_rs
import pytest

from ringraft.api.app import ROUTES
from ringraft.api.cluster import events
from ringraft.api.server import strictjson
from ringraft.api.server.openapi import SLICE_MS, DocumentText, document, problem_codes
from ringraft.auth.problems import KINDS
from ringraft.base.clock import ManualClock
from ringraft.base.timeslice import yield_to_others
from ringraft.cli.cluster.status import collect
from ringraft.client import Client
from tests.api.fake_node import SECRET, ApiClient, FakeNode, one_node
from tests.waiting import HANG_S, LONG_POLL_S, leave_time_async, until, woken

SELFPLAY = {"work_type": "selfplay"}


@pytest.fixture
async def node() -> AsyncIterator[FakeNode]:
    async with one_node() as node:
        yield node


@pytest.fixture
async def api(node: FakeNode) -> AsyncIterator[ApiClient]:
    async with ApiClient(node) as api:
        yield api


async def test_events_are_paged_and_awaited(api: ApiClient) -> None:
    _, first, _ = await api.get("/events")
    assert first["items"][0]["type"] == "LEADER_ELECTED"
    assert first["items"][0].keys() == {"seq", "index", "type", "at", "data"}
    waiting = asyncio.create_task(api.get(f"/events?since={first['next']}&wait_s={LONG_POLL_S}"))
    await leave_time_async(0.05, for_="an early answer")
    await api.post("/work/add", SELFPLAY)
    _, page, _ = await woken(waiting)
    assert [event["type"] for event in page["items"]] == ["WORK_ADDED"]
    assert page["next"] == page["items"][-1]["seq"]
    _, empty, _ = await api.get(f"/events?since={page['next']}")
    assert (empty["items"], empty["next"]) == ([], page["next"])


async def sse(answer: Any) -> dict[str, str]:
    """The next server-sent event."""
    fields: dict[str, str] = {}
    async with asyncio.timeout(HANG_S):
        while line := (await answer.content.readline()).decode().rstrip("\n"):
            if not line.startswith(":"):
                name, _, value = line.partition(": ")
                fields[name] = value
    return fields


async def test_status_shows_the_newest_events_when_there_is_more_than_a_page(node, api):
    await api.post("/work/add_batch", {"items": [SELFPLAY | {"work_id": f"item-{n}"} for n in range(150)]})
    await api.post("/work/cancel", {"work_id": "item-0"})
    _, page, _ = await api.get("/events?newest=true&limit=2")
    assert [event["data"]["work_id"] for event in page["items"]] == ["item-149", "item-0"]
    async with Client([node.url], token=SECRET) as client:
        assert (await collect(client))["events"][-1] == page["items"][-1]


async def test_server_sent_events_resume(node: FakeNode, api: ApiClient) -> None:
    headers = {**api.headers, "Accept": "text/event-stream"}
    async with api.session.get(node.url + "/events", headers=headers) as answer:
        assert answer.content_type == "text/event-stream"
        assert answer.headers["X-Ringraft-Node"] == "n1"
        await api.post("/work/add", SELFPLAY)
        first = await sse(answer)
        assert first["event"] == "WORK_ADDED" and json.loads(first["data"])["seq"] == int(first["id"])
    await api.post("/work/add", {"work_type": "training"})
    resumed = {**headers, "Last-Event-ID": first["id"]}
    async with api.session.get(node.url + "/events", headers=resumed) as answer:
        second = await sse(answer)
        assert json.loads(second["data"])["data"]["work_type"] == "training"
    status, body, _ = await api.get("/events", headers={**headers, "Last-Event-ID": "x"})
    assert (status, body["code"]) == (422, "invalid_field")


async def test_event_types_can_be_omitted(node: FakeNode, api: ApiClient) -> None:
    _, before, _ = await api.get("/events")
    await api.post("/work/add", SELFPLAY)
    _, page, _ = await api.get(f"/events?since={before['next']}&without=WORK,LOCK")
    assert page["items"] == [] and page["next"] > before["next"], "omitted events advance the cursor"
    _, page, _ = await api.get("/events?without=WORK")
    assert page["items"] and not any(event["type"].startswith("WORK_") for event in page["items"])
    _, page, _ = await api.get(f"/events?since={before['next']}&without=WOR")
    assert [event["type"] for event in page["items"]] == ["WORK_ADDED"], "whole words only"
    headers = {**api.headers, "Accept": "text/event-stream", "Last-Event-ID": str(before["next"])}
    async with api.session.get(node.url + "/events?without=WORK", headers=headers) as answer:
        await api.post("/work/add", SELFPLAY)
        node.cluster.lead("n1")
        assert (await sse(answer))["event"].startswith("LEADER_")


async def test_a_stream_that_omits_all_events_still_sends_keepalives(
    node: FakeNode, api: ApiClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(events, "KEEPALIVE_S", 0.05)
    headers = {**api.headers, "Accept": "text/event-stream"}
    async with api.session.get(node.url + "/events?without=WORK", headers=headers) as answer:
        await leave_time_async(0.06, for_="a keepalive to be due")
        await api.post("/work/add", SELFPLAY)
        async with asyncio.timeout(HANG_S):
            assert (await answer.content.readline()).startswith(b":")


async def test_a_reader_that_fell_behind_is_notified_of_lost_events(node: FakeNode, api: ApiClient) -> None:
    for _ in range(9):
        await api.post("/work/add_batch", {"items": [SELFPLAY] * 1000})
    _, page, _ = await api.get("/events?since=1")
    assert page["lost"] is True
    headers = {**api.headers, "Accept": "text/event-stream", "Last-Event-ID": "1"}
    async with api.session.get(node.url + "/events", headers=headers) as answer:
        lost = await sse(answer)
        assert lost["event"] == "lost" and json.loads(lost["data"])["after"] == 1
        assert int((await sse(answer))["id"]) > 1


async def test_every_response_has_the_common_headers(api: ApiClient) -> None:
    await api.post("/work/add", {**SELFPLAY, "work_id": "a"})
    seen = set()
    for method, path in [
        ("GET", "/health"), ("GET", "/livez"), ("GET", "/status"), ("GET", "/nope"), ("DELETE", "/work/add"),
        ("GET", "/work/item/a"), ("GET", "/work/item/b"), ("POST", "/work/add"), ("GET", "/metrics"),
        ("GET", "/openapi.json"), ("GET", "/work/stream"), ("HEAD", "/health"),
    ]:  # fmt: skip
        status, _, headers = await api.request(method, path)
        assert headers["X-Ringraft-Node"] == "n1", path
        assert headers["X-Ringraft-Leader"] == "n1", path
        assert int(headers["X-Ringraft-Term"]) == 1
        assert int(headers["X-Ringraft-Index"]) >= 1
        seen.add(headers["X-Ringraft-Request-Id"])
        assert "Python" not in headers["Server"]
        assert status < 500
    assert len(seen) == 12


async def test_404_and_405_are_problems(api: ApiClient) -> None:
    status, body, headers = await api.get("/nope")
    assert (status, body["code"], headers["Content-Type"]) == (404, "not_found", "application/problem+json")
    for method in ("PUT", "DELETE", "PATCH", "OPTIONS", "TRACE"):
        status, body, headers = await api.request(method, "/work/claim")
        assert (status, body["code"], headers["Allow"]) == (405, "method_not_allowed", "GET, POST")


async def test_health_answers_while_the_node_is_busy(api: ApiClient) -> None:
    adds = [asyncio.create_task(api.post("/work/add_batch", {"items": [SELFPLAY] * 200})) for _ in range(5)]
    status, body, _ = await api.get("/health")
    assert {status for status, _, _ in await asyncio.gather(*adds)} == {200}
    assert status == 200 and body["status"] == "ok" and body["cpu_percent"] == 1.0


async def test_the_shutdown_route_requests_a_shutdown(node: FakeNode, api: ApiClient) -> None:
    assert (await api.post("/admin/shutdown", {"graceful": False}))[0] == 200
    await until(lambda: node.shutdowns)
    assert node.shutdowns == [False]


async def test_metrics_count_requests_by_route(api: ApiClient) -> None:
    await api.get("/work/item/a")
    status, text, headers = await api.get("/metrics")
    assert status == 200 and headers["Content-Type"].startswith("text/plain")
    assert 'route="/work/item/{id}"' in text


async def test_no_response_contains_the_secret(node: FakeNode, api: ApiClient) -> None:
    from tests.api.fake_node import SECRET

    for path in ("/status", "/health", "/metrics", "/openapi.json", "/peers", "/nope"):
        assert SECRET not in str(await api.get(path))


async def test_registration_and_heartbeat(node: FakeNode, api: ApiClient) -> None:
    body = {
        "node_id": "w1", "incarnation": 1, "roles": ["worker"], "work_types": ["selfplay"],
        "capabilities": {"cpus": 8, "gpus": [{"name": "RTX 5090", "vram_gb": 32}]},
        "addresses": ["127.0.0.1:9"], "version": "1",
    }  # fmt: skip
    assert (await api.post("/nodes/register", body))[1]["status"] == "registered"
    assert node.replica.machine.nodes()["w1"].addresses == ("127.0.0.1:9",)
    beat = {
        "node_id": "w1", "data_id": "d", "incarnation": 1, "roles": ["worker"], "addresses": [], "version": "1",
        "resources": {}, "gpus": [], "heard": [], "view": None, "cluster_id": None, "left": False,
    }  # fmt: skip
    assert (await api.post("/nodes/heartbeat", beat))[1]["accepted"] is True
    assert (await api.post("/nodes/heartbeat", {"node_id": "w1"}))[0] == 422


# The OpenAPI document.


async def test_the_document_describes_every_route(node: FakeNode, api: ApiClient) -> None:
    status, doc, _ = await api.get("/openapi.json")
    assert status == 200 and doc["openapi"].startswith("3.1")
    assert node.server is not None and node.server.app is not None
    routes = node.server.app[ROUTES]
    for route in routes:
        if route.upgrades:
            assert any(one["path"] == route.path for one in doc["x-websockets"])
        elif route.is_asset:
            assert route.path not in doc["paths"]
        elif route.path != "/openapi.json":
            assert route.method.lower() in doc["paths"][route.path]
    ids = [op["operationId"] for path in doc["paths"].values() for op in path.values()]
    assert len(ids) == len(set(ids))


def resolve_ref(doc: dict[str, Any], shown: dict[str, Any]) -> dict[str, Any]:
    """Resolve ``shown`` if it is a ``$ref``."""
    if "$ref" not in shown:
        return shown
    return functools.reduce(lambda part, name: part[name], shown["$ref"].removeprefix("#/").split("/"), doc)


async def test_the_document_defines_shared_schemas_once(api: ApiClient) -> None:
    _, doc, _ = await api.get("/openapi.json")
    assert len(json.dumps(doc, separators=(",", ":"))) < 3_180 * sum(map(len, doc["paths"].values()))
    batch = doc["paths"]["/work/add_batch"]["post"]["requestBody"]["content"]["application/json"]["schema"]
    assert batch["properties"]["items"]["items"] == {"$ref": "#/components/schemas/NewWorkItem"}
    refusals = [
        response
        for path in doc["paths"].values()
        for operation in path.values()
        for status, response in operation["responses"].items()
        if status in ("401", "403")
    ]
    assert len(refusals) > 100
    assert all(response.keys() == {"$ref"} for response in refusals)


async def test_the_document_is_generated_once_and_in_time_slices(node: FakeNode) -> None:
    class SlowClock(ManualClock):
        """A clock on which every step takes a whole time slice."""

        def monotonic_s(self) -> float:
            self.advance_ms(SLICE_MS + 1)
            return super().monotonic_s()

    routes = node.server.app[ROUTES]
    text, turns = DocumentText(routes, timeout_s_max=30), 0
    both = asyncio.gather(text.get(SlowClock()), text.get(SlowClock()))
    while not both.done():
        turns += 1
        await yield_to_others()
    first, second = await both
    assert turns > len(routes), "other tasks ran after each route"
    assert first is second
    assert first == strictjson.dump(document(routes, timeout_s_max=30))


async def test_every_example_matches_its_schema(node: FakeNode) -> None:
    assert node.server is not None and node.server.app is not None
    doc = document(node.server.app[ROUTES], timeout_s_max=30)

    @functools.cache
    def validator_of(schema: str):
        whole = {**json.loads(schema), "components": doc["components"]}
        return jsonschema_rs.Draft202012Validator(whole, validate_formats=True)

    for path, operations in doc["paths"].items():
        for method, operation in operations.items():
            for status, shown in operation["responses"].items():
                response = resolve_ref(doc, shown)
                assert response["description"], (path, method, status)
                for media in response.get("content", {}).values():
                    validator = validator_of(json.dumps(media["schema"]))
                    for example in (resolve_ref(doc, one)["value"] for one in media.get("examples", {}).values()):
                        errors = [str(error) for error in validator.iter_errors(example)]
                        assert not errors, (path, method, status, errors)
            body = operation.get("requestBody")
            if body is not None and "application/json" in body["content"]:
                media = body["content"]["application/json"]
                assert validator_of(json.dumps(media["schema"])).is_valid(media["example"]), (path, method)


async def test_every_code_is_documented_somewhere(node: FakeNode) -> None:
    assert node.server is not None and node.server.app is not None
    documented = {code for route in node.server.app[ROUTES] for code in problem_codes(route)}
    elsewhere = {"method_not_allowed", "window_full", "lease_held", "not_in_this_mode"}
    assert documented | elsewhere == set(KINDS)
