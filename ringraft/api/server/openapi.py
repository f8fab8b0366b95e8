"""Generates the OpenAPI 3.1 document from the route table."""

from __future__ import annotations

import asyncio
import json
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import msgspec

import ringraft
from ringraft.api.server import strictjson
from ringraft.api.server.route import JSON_TYPE, Consistency, Route, consistency_field
from ringraft.auth.problems import KINDS, PROBLEM_TYPE
from ringraft.base.clock import Clock
from ringraft.base.schema import NAME, VALUE_REF, Array, Field, Number
from ringraft.base.timeslice import in_slices
from ringraft.requests.base import Paging
from ringraft.requests.leases import Capabilities
from ringraft.responses import errors

Doc = dict[str, Any]

SLICE_MS = 2

DESCRIPTION = """\
Any node accepts any request. A follower forwards a write to the leader.

Some parameters make a request wait, or must refer to something that exists. They are listed under `x-also-accepts`
(of an operation or of a body's object) instead of among the parameters and properties, so that generated requests
leave them out.

Every write accepts the headers `Idempotency-Key` and `X-Ringraft-Timeout`; see `components/parameters`.

A read includes every write that the same node has acknowledged. With the header `X-Ringraft-Min-Index` it also includes
that log index, such as the `X-Ringraft-Index` of a write at another node.

If a request has a W3C `traceparent`, its `X-Ringraft-Request-Id` begins with the trace id.
"""

HEADERS: Doc = {
    "X-Ringraft-Node": {"description": "The node that responded.", "required": True, "schema": {"type": "string"}},
    "X-Ringraft-Leader": {"description": "The current leader; absent if there is none.", "schema": {"type": "string"}},
    "X-Ringraft-Term": {
        "description": "The current term, or the epoch in bully mode.",
        "required": True,
        "schema": {"type": "integer", "minimum": 0},
    },
    "X-Ringraft-Index": {
        "description": "The applied log index that the response reflects.",
        "required": True,
        "schema": {"type": "integer", "minimum": 0},
    },
    "X-Ringraft-Request-Id": {"description": "The id of this request.", "required": True, "schema": {"type": "string"}},
    "X-Ringraft-Lag": {
        "description": "For a stale read: seconds since this node last heard from the leader.",
        "schema": {"type": "number", "minimum": 0},
    },
    "X-Ringraft-Served-By": {
        "description": "The node that the request was forwarded to.",
        "schema": {"type": "string"},
    },
    "Retry-After": {"description": "Seconds to wait.", "required": True, "schema": {"type": "integer", "minimum": 0}},
    "Allow": {"description": "The allowed methods.", "required": True, "schema": {"type": "string"}},
    "Location": {"description": "The leader's URL.", "required": True, "schema": {"type": "string"}},
}
SCHEMAS = "#/components/schemas/"
VALUE: Doc = {
    "description": "Any JSON value. Send integers beyond 2^53 - 1 as strings: they are rejected because many parsers "
    "round them.",
    "anyOf": [
        {"type": ["null", "boolean", "string"]},
        {"type": "integer", "format": "int32"},
        {"type": "number", "format": "double"},
        {"type": "array", "items": {"$ref": VALUE_REF}},
        {"type": "object", "additionalProperties": {"$ref": VALUE_REF}},
    ],
}
SHARED_MEMBERS = {
    "then": "NewWorkItem",
    "requirements": "Requirements",
    "gang": "Gang",
    "capabilities": "Capabilities",
    "stage_requirements": "StageRequirements",
    "rerun_of": "RerunRequest",
    "game_dataset": "GameDatasetRequest",
}
"""Body fields whose schema occurs in many places, and the component name of each."""
SHARED_BODIES = {
    "/pools": "PoolRequest",
    "/loop/pause": "LoopRequest",
    "/work/cancel": "ItemSelectionRequest",
    "/work/start": "LeaseRequest",
    "/elo/exclude": "ResultSelectionRequest",
    "/datasets/{dataset}/exclude": "GameSelectionRequest",
}
"""The same for whole bodies, by the path of one route that takes them."""
COMMON_PARAMETERS = ("timeout_s", "redirect")
"""Query parameters that every cluster route accepts."""
SHARED_PARAMETERS = {
    **{f"consistency.{default}": consistency_field(default) for default in Consistency},
    **Paging.schema().fields,
}
"""Query parameters that many routes have, by component name. A parameter's own name is the part before the dot."""
COMMON_HEADERS = ("Node", "Leader", "Term", "Index", "Request-Id", "Lag", "Served-By")


class DocumentText:
    """The OpenAPI document as JSON, generated at the first request for it.

    Generating it takes about 70 ms of CPU, so it runs in time slices. A thread would hold the GIL, and the event loop
    would wait for the GIL after each system call.
    """

    def __init__(self, routes: Iterable[Route], *, timeout_s_max: float) -> None:
        self._routes = routes
        self._timeout_s_max = timeout_s_max
        self._text = b""
        self._lock = asyncio.Lock()

    async def get(self, clock: Clock) -> bytes:
        """Return the JSON text. Concurrent requests wait for one generation."""
        async with self._lock:
            if not self._text:
                await in_slices(self._make(), clock, SLICE_MS)
        return self._text

    def _make(self) -> Iterator[None]:
        result: Doc = {}
        yield from _fill(result, self._routes, self._timeout_s_max)
        pieces = []
        for piece in _json_pieces(result, depth=2):
            pieces.append(piece)
            yield
        self._text = b"".join(pieces)


def _json_pieces(part: Any, depth: int) -> Iterator[bytes]:
    """Encode ``part`` as JSON in small pieces: objects down to ``depth`` are encoded one member at a time."""
    if not (depth and isinstance(part, dict)):
        yield strictjson.dump(part)
        return
    yield b"{"
    for number, (name, member) in enumerate(part.items()):
        yield (b"," if number else b"") + strictjson.dump(name) + b":"
        yield from _json_pieces(member, depth - 1)
    yield b"}"


def document(routes: Iterable[Route], *, timeout_s_max: float) -> Doc:
    """Generate the document. OpenAPI cannot describe WebSockets, so they are listed under ``x-websockets``.

    ``timeout_s_max`` is the longest timeout that a request may specify.
    """
    result: Doc = {}
    for _ in _fill(result, routes, timeout_s_max):
        pass
    return result


def _fill(result: Doc, routes: Iterable[Route], timeout_s_max: float) -> Iterator[None]:
    """Write the document into ``result``, yielding after each route or path."""
    paths: Doc = {}
    shared: Doc = {}
    schemas: Doc = {"Value": VALUE, "Capabilities": Capabilities.schema().json_schema()}
    _schema(errors.Problem, schemas)
    schemas["Problem"]["properties"]["code"] = {"type": "string", "enum": list(KINDS)}
    sockets: list[Doc] = []
    common_fields: Mapping[str, Field] = {}
    for route in routes:
        yield
        if route.is_asset:
            continue
        if route.is_cluster:
            common_fields = route.query_object(timeout_s_max).fields
        if route.upgrades:
            sockets.append({"path": route.path, "summary": route.summary, "roles": [str(role) for role in route.roles]})
        else:
            paths.setdefault(route.path, {})[route.method.lower()] = _operation(route, timeout_s_max, shared, schemas)
    path_parameters = _share_path_parameters(paths)
    _share_answers(paths, shared)
    forms = _shared_bodies(paths)
    for operations in paths.values():
        forms = _shared_schemas(operations) | forms
        yield
    names = {text: name for name, text in forms.items()}
    for path, operations in paths.items():
        paths[path] = _with_refs(operations, names)
        yield
    result |= {
        "openapi": "3.1.0",
        "info": {
            "title": "ringraft",
            "version": ringraft.__version__,
            "description": DESCRIPTION,
            "license": {"name": "MIT", "identifier": "MIT"},
        },
        "servers": [{"url": "/"}],
        "security": [{"bearer": []}],
        "paths": paths,
        "components": {
            "schemas": schemas | {name: _with_nested_refs(json.loads(text), forms) for name, text in forms.items()},
            "headers": HEADERS,
            "responses": dict(sorted(shared.items())),
            "examples": {code: {"value": _problem_example(code)} for code in KINDS},
            "securitySchemes": {"bearer": {"type": "http", "scheme": "bearer"}},
            "parameters": {
                **{name: _parameter(name, common_fields[name], "query") for name in COMMON_PARAMETERS},
                **{key: _parameter(key.partition(".")[0], one, "query") for key, one in SHARED_PARAMETERS.items()},
                **path_parameters,
                "Idempotency-Key": {
                    "name": "Idempotency-Key",
                    "in": "header",
                    "description": "A retry with the same key and body has no second effect.",
                    "schema": NAME.json_schema(),
                },
                "X-Ringraft-Timeout": {
                    "name": "X-Ringraft-Timeout",
                    "in": "header",
                    "description": "Seconds to wait for a leader and for the commit; the same as `timeout_s`.",
                    "schema": Number(0, timeout_s_max, above=True).json_schema(),
                },
            },
        },
        "x-websockets": sockets,
    }


def _plain(schema: Doc) -> tuple[str, bool]:
    """A schema as text without its description, and whether it is nullable."""
    bare = {name: value for name, value in schema.items() if name != "description"}
    is_nullable = bare.get("type") == ["object", "null"]
    return json.dumps(bare | {"type": "object"} if is_nullable else bare, sort_keys=True), is_nullable


def _share_path_parameters(paths: Doc) -> Doc:
    """Replace each path parameter that three or more operations have by a reference, and return those by name."""
    lists = [operation.get("parameters", []) for operations in paths.values() for operation in operations.values()]
    uses = Counter(json.dumps(entry) for entries in lists for entry in entries if entry.get("in") == "path")
    repeated = (text for text, count in uses.items() if count > 2)
    names = {text: f"{json.loads(text)['name']}.{number}" for number, text in enumerate(repeated, 1)}
    for entries in lists:
        for index, entry in enumerate(entries):
            if name := names.get(json.dumps(entry)):
                entries[index] = {"$ref": f"#/components/parameters/{name}"}
    return {name: json.loads(text) for text, name in names.items()}


def _share_answers(paths: Doc, shared: Doc) -> None:
    """Move each answer that several operations give into ``shared``, under the id of the first."""
    places: dict[str, list[tuple[Doc, str]]] = {}
    for operation in (operation for operations in paths.values() for operation in operations.values()):
        for status, response in operation["responses"].items():
            if "$ref" not in response:
                places.setdefault(json.dumps(response), []).append((operation, status))
    for (first, status), *others in places.values():
        if others:
            reference = _share(shared, f"{first['operationId']}.{status}", first["responses"][status])
            for operation, own_status in ((first, status), *others):
                operation["responses"][own_status] = reference


def _shared_bodies(paths: Doc) -> dict[str, str]:
    """The JSON text of the schemas of ``SHARED_BODIES``, by component name."""
    return {
        name: _plain(paths[path]["post"]["requestBody"]["content"][JSON_TYPE]["schema"])[0]
        for path, name in SHARED_BODIES.items()
        if path in paths
    }


def _shared_schemas(part: Any) -> dict[str, str]:
    """Find the schemas of the ``SHARED_MEMBERS`` fields in ``part``. Returns their JSON text by component name."""
    schemas: dict[str, str] = {}
    if isinstance(part, dict):
        for member, name in SHARED_MEMBERS.items():
            if isinstance(schema := part.get(member), dict) and "properties" in schema:
                schemas.setdefault(name, _plain(schema)[0])
    for each in part.values() if isinstance(part, dict) else part if isinstance(part, list) else ():
        schemas = _shared_schemas(each) | schemas
    return schemas


def _with_refs(part: Any, names: dict[str, str]) -> Any:
    """``part`` with each shared schema replaced by a reference."""
    if isinstance(part, list):
        return [_with_refs(each, names) for each in part]
    if not isinstance(part, dict):
        return part
    text, is_nullable = _plain(part) if "properties" in part else ("", False)
    if text not in names:
        return {name: _with_refs(each, names) for name, each in part.items()}
    named = {"anyOf": [ref(names[text]), {"type": "null"}]} if is_nullable else ref(names[text])
    return named | ({"description": part["description"]} if "description" in part else {})


def _with_nested_refs(schema: Doc, forms: dict[str, str]) -> Doc:
    """A shared schema with the shared schemas inside it replaced by references."""
    names = {text: name for name, text in forms.items()}
    return {name: _with_refs(each, names) for name, each in schema.items()}


def problem_codes(route: Route) -> set[str]:
    """Every error code that this route can return."""
    codes = {"bad_json", "invalid_field", "unknown_field", "internal", *route.problems}  # bad_json: also bad HTTP
    codes.add("rate_limited")  # An overloaded node may refuse any request.
    if not route.is_open:
        codes |= {"unauthenticated", "forbidden"}
    if route.body is not None:
        codes |= {"too_large", "unsupported_media_type", "token_required"}
    if route.is_cluster:
        codes |= {"no_leader", "no_quorum", "starting", "shutting_down"}
    if route.writes:
        codes |= {"commit_unknown", "disk_full", "forbidden", "upgrading"}
    return codes


def _operation(route: Route, timeout_s_max: float, shared: Doc, schemas: Doc) -> Doc:
    query = route.query_object(timeout_s_max).fields
    operation: Doc = {
        "operationId": f"{route.method.lower()}_{re.sub(r'[^a-z0-9]+', '_', route.path.lower()).strip('_')}",
        "summary": route.summary,
        "tags": [route.tag],
        "x-roles": [str(role) for role in route.roles],
        "responses": _responses(route, shared, schemas),
    }
    if route.doc:
        operation["description"] = route.doc
    if route.is_open:
        operation["security"] = []
    parameters = [_parameter(name, known, "path") for name, known in route.path_fields.items()]
    parameters += [_query_parameter(name, known) for name, known in query.items() if not known.refers]
    if parameters:
        operation["parameters"] = parameters
    also = [
        {"$ref": f"#/components/parameters/{name}"} if name in COMMON_PARAMETERS else _query_parameter(name, known)
        for name, known in query.items()
        if known.refers
    ]
    if route.writes:
        also += [{"$ref": f"#/components/parameters/{name}"} for name in ("Idempotency-Key", "X-Ringraft-Timeout")]
    elif route.is_keyed:
        also.append({"$ref": "#/components/parameters/Idempotency-Key"})
    if also:
        operation["x-also-accepts"] = also
    if route.body is not None:
        content: Doc = {"schema": route.body.json_schema()}
        if route.body_forms:
            content["schema"]["anyOf"] = list(route.body_forms)
        if route.body_example is not None:
            content["example"] = route.body_example
        operation["requestBody"] = {"required": route.body_required, "content": {JSON_TYPE: content}}
    if route.takes_bytes:
        content = {"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}}
        operation["requestBody"] = {"required": False, "content": content}
    return operation


def _query_parameter(name: str, known: Field) -> Doc:
    key = next((key for key, one in SHARED_PARAMETERS.items() if key.partition(".")[0] == name and one == known), None)
    return _parameter(name, known, "query") if key is None else {"$ref": f"#/components/parameters/{key}"}


def _parameter(name: str, field: Field, place: str) -> Doc:
    out: Doc = {"name": name, "in": place, "schema": field.type.json_schema()}
    if field.required or place == "path":
        out["required"] = True
    if field.doc:
        out["description"] = field.doc
    if isinstance(field.type, Array):
        out |= {"style": "form", "explode": False}
    return out


def _responses(route: Route, shared: Doc, schemas: Doc) -> Doc:
    """The route's responses. Error responses that several routes have in common are put into ``shared``."""
    responses: Doc = {}
    for answer in route.answers:
        response = responses.setdefault(str(answer.status), {"description": answer.doc, "content": {}})
        response["content"][answer.content_type] = {"schema": _schema(answer.body, schemas)}
        response["headers"] = _headers(answer.status)
    for status in sorted({KINDS[code].status for code in problem_codes(route)}):
        codes = sorted(code for code in problem_codes(route) if KINDS[code].status == status)
        refusal = _error_response(status, codes)
        if own := responses.get(str(status)):
            own["description"] = f"{own['description']} {refusal['description']}"
            own["content"] |= refusal["content"]
        else:
            responses[str(status)] = _share(shared, ".".join(codes), refusal)
    if route.redirects:
        responses["307"] = {"description": route.redirects, "headers": _headers(307)}
    elif route.is_cluster:
        moved = {"description": "With `redirect=1`: another node is the leader.", "headers": _headers(307)}
        responses["307"] = _share(shared, "redirect", moved)
    return dict(sorted(responses.items()))


def _error_response(status: int, codes: list[str]) -> Doc:
    examples = {code: {"$ref": f"#/components/examples/{code}"} for code in codes}
    content = {PROBLEM_TYPE: {"schema": ref("Problem"), "examples": examples}}
    return {"description": ", ".join(codes), "headers": _headers(status), "content": content}


def _share(shared: Doc, name: str, response: Doc) -> Doc:
    shared[name] = response
    return {"$ref": f"#/components/responses/{name}"}


def _schema(body: Any, schemas: Doc) -> Doc:
    """The schema of a response's type. Those of the named types in it are added to ``schemas``."""
    if body is bytes:
        return {"type": "string", "format": "binary"}
    (schema,), named = msgspec.json.schema_components([body], ref_template=SCHEMAS + "{name}")
    for name, own in named.items():
        if schemas.setdefault(name, own) != own or name in (SHARED_MEMBERS | SHARED_BODIES).values():
            raise TypeError(f"two types of requests or responses are named {name}; rename one")
    return schema


def ref(name: str) -> Doc:
    return {"$ref": SCHEMAS + name}


def _headers(status: int) -> Doc:
    names = [f"X-Ringraft-{name}" for name in COMMON_HEADERS]
    names += {429: ["Retry-After"], 503: ["Retry-After"], 405: ["Allow"], 307: ["Location"]}.get(status, [])
    return {name: {"$ref": f"#/components/headers/{name}"} for name in names}


def _problem_example(code: str) -> Doc:
    kind = KINDS[code]
    example: Doc = {
        "type": f"urn:ringraft:problem:{code}",
        "title": kind.title,
        "status": kind.status,
        "detail": kind.title,
        "instance": "5f2b1c0d9e8a7f64",
        "code": code,
        "retryable": kind.retryable,
        "outcome": kind.outcome,
        "leader": {"id": "n1", "url": "http://127.0.0.1:8770"},
        "term": 3,
    }
    if code in ("invalid_field", "unknown_field", "token_required"):
        example["errors"] = [{"pointer": "/priority", "message": "is 101, expected 0 to 100"}]
    if code == "already_final":
        example |= {"state": "COMPLETED", "finished_at": "2026-01-31T12:00:00.000Z"}
    return example
