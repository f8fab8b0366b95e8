"""Strict JSON and msgpack: ambiguous and malformed bodies are rejected."""

from __future__ import annotations

import io
import json
from collections.abc import AsyncIterator

import msgpack
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from ringraft.api.server import strictjson
from ringraft.api.server.query import parse_text
from ringraft.base import rfc3339
from ringraft.base.schema import Number
from ringraft.state import view
from tests.api.fake_node import ApiClient, FakeNode, one_node
from tests.breadth import examples

JSON_TYPE = {"Content-Type": "application/json"}
DEEP = b'{"work_type":"x","config":' + b'{"a":' * 40 + b"1" + b"}" * 40 + b"}"
BAD = {
    "empty": b"",
    "no json": b"{",
    "two values": b"{} {}",
    "duplicate names": b'{"work_type":"x","work_type":"y"}',
    "duplicate names, deep": b'{"work_type":"x","config":{"a":1,"a":1}}',
    "NaN": b'{"work_type":"x","config":{"a":NaN}}',
    "Infinity": b'{"work_type":"x","config":{"a":-Infinity}}',
    "a float that overflows": b'{"work_type":"x","config":{"a":1e999}}',
    "an integer beyond 2^53": b'{"work_type":"x","config":{"a":9007199254740993}}',
    "a huge integer": b'{"work_type":"x","config":{"a":' + b"9" * 5000 + b"}}",
    "not UTF-8": b'{"work_type":"\xff"}',
    "UTF-16": '{"work_type":"x"}'.encode("utf-16"),
    "byte order mark": b'\xef\xbb\xbf{"work_type":"x"}',
    "half a surrogate": b'{"work_type":"x","config":{"a":"\\ud800"}}',
    "half a surrogate as a name": b'{"work_type":"x","config":{"\\udc00":1}}',
    "a control character": b'{"work_type":"x","config":{"a":"\x01"}}',
    "a trailing comma": b'{"work_type":"x",}',
    "a comment": b'{"work_type":"x"/**/}',
    "too deep": DEEP,
    "absurdly deep": b"[" * 100_000,
    "too many names": b'{"work_type":"x","config":{' + b",".join(b'"k%d":1' % i for i in range(1001)) + b"}}",
}


@pytest.fixture
async def node() -> AsyncIterator[FakeNode]:
    async with one_node() as node:
        yield node


@pytest.mark.parametrize("what", BAD)
async def test_a_bad_body_is_refused_and_nothing_is_proposed(node: FakeNode, what: str) -> None:
    before = node.cluster.index
    async with ApiClient(node) as api:
        status, body, _ = await api.request("POST", "/work/add", data=BAD[what], headers=JSON_TYPE)
    assert (status, body["code"], body["outcome"]) == (400, "bad_json", "not_applied")
    assert node.cluster.index == before


@pytest.mark.parametrize("kind", ["text/plain", "application/x-www-form-urlencoded", "application/problem+json", ""])
async def test_another_media_type_is_refused(node: FakeNode, kind: str) -> None:
    async with ApiClient(node) as api:
        status, body, _ = await api.request("POST", "/work/add", data=b"{}", headers={"Content-Type": kind})
    assert (status, body["code"]) == (415, "unsupported_media_type")


async def test_a_compressed_body_is_refused_unread(node: FakeNode) -> None:
    async with ApiClient(node) as api:
        headers = {**JSON_TYPE, "Content-Encoding": "gzip"}
        status, _, _ = await api.request("POST", "/work/add", data=b"\x1f\x8b bomb", headers=headers)
    assert status in (400, 415)


async def test_a_body_beyond_its_bound_is_refused(node: FakeNode) -> None:
    text = '{"work_type":"x","config":{"a":"' + "x" * 1_100_000 + '"}}'
    async with ApiClient(node) as api:
        status, body, _ = await api.request("POST", "/work/add", data=io.BytesIO(text.encode()), headers=JSON_TYPE)
        assert (status, body["code"]) == (413, "too_large")

        async def chunks() -> AsyncIterator[bytes]:
            for _ in range(20):
                yield b" " * 65_536

        status, body, _ = await api.request("POST", "/work/add", data=chunks(), headers=JSON_TYPE)
        assert (status, body["code"]) == (413, "too_large")


async def test_a_payload_beyond_64_kib_is_refused_with_its_pointer(node: FakeNode) -> None:
    async with ApiClient(node) as api:
        status, body, _ = await api.post("/work/add", {"work_type": "x", "config": {"a": "x" * 65_537}})
        assert (status, body["code"], body["errors"][0]["pointer"]) == (413, "too_large", "/config")
        items = [{"work_type": "x"}, {"work_type": "x", "config": {"a": "x" * 65_537}}]
        status, body, _ = await api.post("/work/add_batch", {"items": items})
        assert (status, body["errors"][0]["pointer"]) == (413, "/items/1/config")


LEAVES = (
    st.none()
    | st.booleans()
    | st.integers(-(2**53) + 1, 2**53 - 1)
    | st.text()
    | st.floats(allow_nan=False, allow_infinity=False)
)
VALUES = st.recursive(
    LEAVES, lambda one: st.lists(one, max_size=3) | st.dictionaries(st.text(), one, max_size=3), max_leaves=9
)


@given(VALUES)
def test_canonical_json_round_trips(value: object) -> None:
    text = strictjson.canonical(value)
    if "\\u" not in text:
        assert strictjson.parse(text.encode(), depth_max=32) == value


@pytest.mark.parametrize(
    ("text", "ms"),
    [
        ("1970-01-01T00:00:00Z", 0),
        ("1970-01-01t01:00:00.0019+01:00", 1),
        ("2016-12-31T23:59:60Z", 1483228799999),
        ("0000-01-01T00:00:00Z", -62167219200000),
        ("2024-02-29T00:00:00Z", 1709164800000),
        ("2023-02-29T00:00:00Z", None),
        ("2026-01-01", None),
        ("2026-01-01T00:00:00", None),
        ("2026-01-01T24:00:00Z", None),
        ("2026-01-01T00:00:00+24:00", None),
        ("2026-01-01T00:00:00Z\n", None),
    ],
)
def test_timestamps_are_parsed_as_rfc_3339(text: str, ms: int | None) -> None:
    assert rfc3339.wall_ms(text) == ms


@given(st.integers(-62_135_596_800_000, 253_402_300_799_999))
def test_timestamps_round_trip(ms: int) -> None:
    assert rfc3339.wall_ms(view.rfc3339(ms)) == ms


ANY_MSGPACK = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-(2**63), 2**64 - 1)
    | st.floats()
    | st.text(max_size=300)
    | st.binary(max_size=20)
    | st.builds(msgpack.ExtType, st.integers(0, 127), st.binary(max_size=20)),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=5) | st.binary(max_size=3), inner),
    max_leaves=12,
)


def outcome(function, *arguments, **options):
    """The result's ``repr``, which distinguishes 1 from 1.0 and True and shows the key order, or else the error."""
    try:
        return repr(function(*arguments, **options))
    except strictjson.NotStrict as error:
        return f"refused: {error}"


JSON_LEAVES = st.sampled_from([
    "null", "true", "0", "-0", "-0.0", "3.0", "1e2", "1E+400", "0.5", "1e16", "01", "1.", "+1", "NaN", "-Infinity",
    "9007199254740991", "9007199254740992", "-9007199254740992", "9007199254740992.0", "1" * 25, "1" * 5000,
    "0." + "1" * 400, '"a"', '"b"', '":"', '"é"', '"\uffff"', '"😀"', r'"\u003a"', r'"\u0061"', r'"\ud800"', r'"\/"',
    r'"\x"', '"\t"', '"\x7f"', "", " \n1", "\f1",
])  # fmt: skip
JSON_KEYS = st.sampled_from(['"a"', '"b"', '"a:"', '"é"', '"\uffff"', '"😀"', r'"\u0061"', '"/"', r'"\/"', "1"])
JSON_TEXTS = st.recursive(
    JSON_LEAVES,
    lambda inner: (
        st.lists(inner, max_size=3).map(lambda items: "[" + ", ".join(items) + "]")
        | st.lists(st.tuples(JSON_KEYS, inner), max_size=3).map(
            lambda pairs: "{" + ",".join(f"{key}: {value}" for key, value in pairs) + "}"
        )
    ),
    max_leaves=5,
)


@settings(max_examples=examples(5000), deadline=None, derandomize=True)
@given(JSON_TEXTS, st.integers(0, 10), st.sampled_from([4, 8, 32]), st.sampled_from([b"", b"", b"", b"\xff", b","]))
def test_the_fast_path_of_json_decides_like_the_slow_one(text: str, depth: int, depth_max: int, tail: bytes) -> None:
    raw = ("[" * depth + text + "]" * depth).encode() + tail
    assert outcome(strictjson.parse, raw, depth_max=depth_max) == outcome(strictjson._parse_slowly, raw, depth_max)


@pytest.mark.parametrize(
    "raw",
    [
        b'{"a":1,"a":1}',
        b'{"a":":","a":1}',
        rb'{"a":1,"a":"\u003a"}',
        rb'{"/":1,"\/":2}',
        b'"\xed\xa0\x80"',
        b"[" * 100000,
        b"{" + b",".join(b'"%d":0' % n for n in range(strictjson.NAMES_MAX + 1)) + b"}",
    ],
    ids=lambda raw: repr(raw[:24]),
)
def test_the_fast_path_of_json_accepts_no_ambiguous_text(raw: bytes) -> None:
    with pytest.raises(strictjson.NotStrict):
        strictjson.parse(raw, depth_max=32)


def test_ordinary_bodies_take_the_fast_paths() -> None:
    body = {"items": [{"work_type": "a", "config": {"rate": 0.001, "layers": [{"é": 2**40}], "url": "a:b"}}]}
    expected = repr(strictjson.ordered(body, depth_max=32))
    assert repr(strictjson._parse_fast(json.dumps(body, ensure_ascii=False).encode())) == expected
    calls, is_strict = strictjson.unpack_frame(msgpack.packb([[1, "add_batch", body]]), depth_max=32)
    assert (repr(calls[0][2]), is_strict) == (expected, True)


@settings(max_examples=examples(2000), deadline=None, derandomize=True)
@given(ANY_MSGPACK, st.integers(0, 10), st.sampled_from([4, 8, 32]), st.booleans())
def test_the_fast_path_of_msgpack_accepts_only_strict_values(value, depth: int, depth_max: int, single: bool) -> None:
    for _ in range(depth):
        value = {"z": value, "a": 1}
    try:
        data = msgpack.packb([[1, "add", value]], use_single_float=single)
    except OverflowError:
        return
    calls, is_strict = strictjson.unpack_frame(data, depth_max=depth_max)
    if is_strict:
        assert repr(calls[0][2]) == repr(strictjson.ordered(msgpack.unpackb(data)[0][2], depth_max=depth_max))


@pytest.mark.parametrize(
    "value",
    [float("nan"), float("inf"), b"", 2**53, -(2**53), msgpack.ExtType(1, b"a"), msgpack.Timestamp(1), {b"a": 1}],
)
def test_msgpack_that_json_cannot_represent_is_refused(value: object) -> None:
    calls, is_strict = strictjson.unpack_frame(msgpack.packb([[1, "add", {"a": value}]]), depth_max=32)
    assert not is_strict
    with pytest.raises(strictjson.NotStrict):
        strictjson.ordered(calls[0][2], depth_max=32)


@pytest.mark.parametrize(
    "body",
    [
        b"\x82\xa1a\x01\xa1a\x01",
        b"\x82\xa1a\x01\xd9\x01a\x01",
        # Without the duplicate, and with the float widened to 64 bits, the map has the same length.
        b"\x82\xa1a\xcc\x80\xa1a\xca\x3f\x00\x00\x00",
        b"\xa3\xed\xa0\x80",
        b"\x91" * 100_000,
    ],
    ids=["duplicate", "duplicate in another form", "duplicate of equal length", "surrogate", "endless"],
)
def test_an_ambiguous_frame_is_refused(body: bytes) -> None:
    with pytest.raises(strictjson.NotStrict):
        strictjson.unpack_frame(b"\x91\x93\x01\xa3add" + body, depth_max=32)


@given(VALUES)
@example([0.5, -1, -33, -129, 128, 256, 2**16, 2**32, -(2**31) - 1, *("x" * n for n in (31, 32, 256, 65_536))])
@example([[0] * 16, [0] * 65_536, {str(n): n for n in range(16)}])
def test_payloads_are_stored_with_the_bytes_of_the_msgpack_library(value: object) -> None:
    assert strictjson.pack(value) == msgpack.packb(value)


@pytest.mark.parametrize("number", [0.00012345678901234567, 2.2250738585072014e-308])
def test_a_query_takes_a_number_as_python_prints_it(number):
    assert parse_text(Number(), repr(number)) == number
