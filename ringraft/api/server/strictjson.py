"""Unambiguous JSON: no duplicate keys, no NaN, no integers that lose precision, and bounded depth.

``parse`` reads 3.0 as the integer 3. ``parse`` and ``ordered`` return objects with sorted keys, so two values are equal
exactly when their encodings are.

JSON bodies and msgpack frames both have a fast path in msgspec. The fast path never rejects: input that it cannot prove
valid goes to the Python code, which also writes the error messages. msgspec keeps the last of duplicate keys, so the
fast paths encode the value again and compare it with the input. They are worth their code: without them, items in
batches cost a node about a sixth more CPU time.
"""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from typing import Annotated, Any, NoReturn

import msgpack
import msgspec

from ringraft.base.schema import INTEGER_MAX, shown

NAMES_MAX = 1000
"""The maximum number of keys in one object."""

INTEGER_DIGITS_MAX = 16
FLOAT_CHARS_MAX = 400
FAST_DEPTH = 8
"""The greatest nesting depth that the msgspec fast paths handle. Their schema doubles in size with each level."""


class NotStrict(ValueError):
    """The text is not JSON, or is JSON that parsers interpret differently."""


def parse(raw: bytes, *, depth_max: int) -> Any:
    """Parse JSON. Raises NotStrict."""
    value = _parse_fast(raw) if depth_max >= FAST_DEPTH else None
    return _parse_slowly(raw, depth_max) if value is None else value


def _parse_fast(raw: bytes) -> Any:
    # Without \u escapes there is no surrogate, and each colon survives decoding unless a duplicate key was dropped.
    if b"\\u" in raw:
        return None
    try:
        value = _decode_json(raw)
        if dump(value).count(b":") != raw.count(b":"):
            return None
        return _decode_frame()(_pack_sorted([[value]]))[0][0]
    except (ValueError, OverflowError, RecursionError, msgspec.MsgspecError):
        return None


def _parse_slowly(raw: bytes, depth_max: int) -> Any:
    try:
        text = raw.decode("utf-8")
    except UnicodeDecodeError as error:
        raise NotStrict(f"the body is not UTF-8 at byte {error.start}") from None
    if text.startswith("\ufeff"):
        raise NotStrict("the body begins with a byte order mark")
    try:
        value = _DECODER.decode(text)
    except json.JSONDecodeError as error:
        raise NotStrict(f"{error.msg} at line {error.lineno} column {error.colno}") from None
    except RecursionError:
        raise _too_deep(depth_max) from None
    if text.count("{") + text.count("[") > depth_max:
        _check_depth(value, depth_max)
    if "\\u" in text:
        _check_surrogates(value)
    return value


def canonical(value: Any) -> str:
    """The canonical text of a value: sorted keys, no spaces. Raises NotStrict if JSON cannot represent it."""
    try:
        return _CANONICAL.encode(value)
    except (TypeError, ValueError) as error:
        raise NotStrict(f"the body contains a value that JSON cannot represent: {error}") from None


def unpack_frame(data: bytes, *, depth_max: int) -> tuple[Any, bool]:
    """Decode a msgpack frame of the stream. Raises NotStrict if it is malformed or has a duplicate key.

    Also returns whether all bodies are known to be strict and sorted. If not, each must go through ``ordered``.
    """
    if depth_max >= FAST_DEPTH:
        with suppress(ValueError, msgspec.MsgspecError):
            calls = _decode_frame()(data)
            if (in_order := _pack_sorted(calls)) == data:
                return calls, True
            if pack(calls) == data:
                return _unpack(in_order), True
    try:
        return msgpack.unpackb(data, raw=False, strict_map_key=True, object_pairs_hook=_unique_keys), False
    except (ValueError, msgpack.UnpackException) as error:
        raise NotStrict(f"the frame is malformed: {error}") from None


def _unique_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    out = dict(pairs)
    if len(out) != len(pairs):
        raise ValueError("duplicate key in a map")
    return out


def ordered(value: Any, *, depth_max: int) -> Any:
    """A copy of a value from msgpack, with sorted keys. Raises NotStrict unless it is strict JSON."""
    try:
        value = _ordered(value, depth_max, depth_max) if type(value) in _NESTING else value
    except TypeError:
        raise NotStrict("an object key is not a string") from None
    if _LONG_NUMBER.search(canonical(value)):
        _check_integers(value)
    return value


def _ordered(value: Any, left: int, depth_max: int) -> Any:
    if not left:
        raise _too_deep(depth_max)
    left -= 1
    if type(value) is dict:
        return {
            name: _ordered(item, left, depth_max) if type(item) in _NESTING else item
            for name, item in sorted(value.items())
        }  # fmt: skip
    return [_ordered(item, left, depth_max) if type(item) in _NESTING else item for item in value]


def _members(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    out = dict(pairs)
    if len(out) != len(pairs):
        seen: set[str] = set()
        twice = next(name for name, _ in pairs if name in seen or seen.add(name))  # type: ignore[func-returns-value]
        raise NotStrict(f"the key {shown(twice)} occurs twice in one object")
    if len(out) > NAMES_MAX:
        raise NotStrict(f"an object has {len(out)} keys, the maximum is {NAMES_MAX}")
    return dict(sorted(out.items()))


def _integer(text: str) -> int:
    if len(text) <= INTEGER_DIGITS_MAX + 1:
        value = int(text)
        if -INTEGER_MAX <= value <= INTEGER_MAX:
            return value
    raise NotStrict(f"the integer {shown(text)} is beyond 2^53 - 1; write it as a string")


def _float(text: str) -> float | int:
    if len(text) > FLOAT_CHARS_MAX:
        raise NotStrict(f"a number has {len(text)} characters, the maximum is {FLOAT_CHARS_MAX}")
    value = float(text)
    if value in (float("inf"), float("-inf")):
        raise NotStrict(f"the number {shown(text)} is too large")
    if value.is_integer() and -INTEGER_MAX <= value <= INTEGER_MAX:
        return int(value)
    return value


def _constant(text: str) -> NoReturn:
    raise NotStrict(f"{text} is not a JSON number")


@cache
def _decode_frame() -> Callable[[bytes], list[list[Any]]]:
    """A msgpack decoder for arrays of arrays of JSON values that nest at most ``FAST_DEPTH`` levels."""
    largest = sys.float_info.max
    integer: Any = Annotated[int, msgspec.Meta(ge=-INTEGER_MAX, le=INTEGER_MAX)]
    scalar = integer | Annotated[float, msgspec.Meta(ge=-largest, le=largest)] | str | bool | None
    value: Any = scalar
    for _ in range(FAST_DEPTH):
        value = scalar | list[value] | Annotated[dict[str, value], msgspec.Meta(max_length=NAMES_MAX)]
    return msgspec.msgpack.Decoder(list[list[value]]).decode


def _builtin(value: object) -> object:
    """Convert a subclass of a JSON type, such as a NumPy float, which msgspec does not encode by itself."""
    for kind in (str, int, float):
        if isinstance(value, kind):
            return kind(value)
    raise TypeError(f"cannot encode {type(value).__name__}")


dump: Callable[[Any], bytes] = msgspec.json.Encoder(enc_hook=_builtin).encode
"""Encode a response as JSON."""
pack: Callable[[Any], bytes] = msgspec.msgpack.Encoder(enc_hook=_builtin).encode
"""Encode a value as msgpack, with the same bytes as ``msgpack.packb``."""

_pack_sorted = msgspec.msgpack.Encoder(order="sorted").encode
_unpack = msgspec.msgpack.Decoder().decode
_decode_json = msgspec.json.Decoder(float_hook=_float).decode
_DECODER = json.JSONDecoder(
    object_pairs_hook=_members, parse_int=_integer, parse_float=_float, parse_constant=_constant, strict=True
)
# json.dumps would create a new encoder for each call with options.
_CANONICAL = json.JSONEncoder(sort_keys=True, separators=(",", ":"), ensure_ascii=False, allow_nan=False)
_NESTING = frozenset({dict, list})
_LONG_NUMBER = re.compile(r"[0-9]{16}")


def _check_depth(value: Any, depth_max: int) -> None:
    # Iterative, because recursion could overflow on the input that is being checked.
    level, depth = [value] if type(value) in _NESTING else [], 0
    while level:
        depth += 1
        if depth > depth_max:
            raise _too_deep(depth_max)
        level = [
            inner
            for outer in level
            for inner in (outer.values() if type(outer) is dict else outer)
            if type(inner) in _NESTING
        ]


def _too_deep(depth_max: int) -> NotStrict:
    return NotStrict(f"the body nests deeper than {depth_max} levels")


def _check_surrogates(value: Any) -> None:
    try:
        json.dumps(value, ensure_ascii=False).encode("utf-8")
    except UnicodeEncodeError:
        raise NotStrict("a string contains an unpaired surrogate") from None


def _check_integers(value: Any) -> None:
    stack = [value]
    while stack:
        item = stack.pop()
        if type(item) is int and not -INTEGER_MAX <= item <= INTEGER_MAX:
            raise NotStrict(f"the integer {item} is beyond 2^53 - 1; send it as a string")
        if isinstance(item, dict):
            stack.extend(item.values())
        elif isinstance(item, list | tuple):
            stack.extend(item)
