"""Mutates valid samples into nearly valid inputs, which reach deepest into a parser."""

from __future__ import annotations

import json
import random
from collections.abc import Callable, Sequence
from typing import Any

CHANGES_MAX = 6
"""The maximum mutations per input. Inputs with more are usually rejected at once."""
SPECIAL_BYTES = (
    b"\x00", b"\xff\xff\xff\xff", b"\x7f\xff\xff\xff", b"\x80", b"\xdf\xff\xff\xff\xff", b"\xc6\xff\xff\xff\xff",
    b"{", b"[" * 40, b'"', b"\\u0000", b"\\ud800", b"1e999", b"NaN", b"-0", b"null", b"\xed\xa0\x80", b"\xc0\xaf",
    b"&a *a", b"!!python/object/apply:os.system", b"../", b"\r\n", b"\x1b[2J",
)  # fmt: skip
"""Byte sequences that commonly break parsers."""
VALUES: tuple[Any, ...] = (
    None, True, False, 0, -1, 1, 2**53, -(2**53) - 1, 2**63, 2**64, 10**40, 0.5, -0.0, 1e-320, 1.7e308, "", " ",
    "a" * 70, "x" * 70_000, "\x00", "\u202e", "\u017f", "💥", "../..", "2026-01-31T12:00:00Z",
    "9999-12-31T23:59:60Z", "-",
    [], {}, [[]],
    [None] * 70, {"": None}, {"a": {"a": {"a": {}}}}, "selfplay", "H100", ["selfplay", "selfplay"],
)  # fmt: skip
NAMES = ("work_id", "config", "items", "depends_on", "requirements", "gpu", "token", "leases", "then", "spawn", "gang",
         "idempotency_key", "node_id", "__proto__", "", "x" * 200)  # fmt: skip


class Mutator:
    """Mutates byte strings deterministically for a given ``rng``."""

    def __init__(self, samples: Sequence[bytes], rng: random.Random) -> None:
        assert samples
        self._samples = samples
        self._rng = rng
        self._changes: tuple[Callable[[bytearray], None], ...] = (
            self._flip, self._set, self._delete, self._repeat, self._insert, self._truncate, self._splice,
        )  # fmt: skip

    def next(self) -> bytes:
        """Return the next input."""
        rng = self._rng
        data = bytearray(rng.choice(self._samples))
        for _ in range(rng.randint(0, CHANGES_MAX)):
            rng.choice(self._changes)(data)
        return bytes(data)

    def _offset(self, data: bytearray) -> int:
        return self._rng.randrange(len(data) + 1)

    def _flip(self, data: bytearray) -> None:
        if data:
            data[self._rng.randrange(len(data))] ^= 1 << self._rng.randrange(8)

    def _set(self, data: bytearray) -> None:
        if data:
            data[self._rng.randrange(len(data))] = self._rng.randrange(256)

    def _delete(self, data: bytearray) -> None:
        start = self._offset(data)
        del data[start : start + self._rng.choice((1, 2, 4, 8, 64))]

    def _repeat(self, data: bytearray) -> None:
        start = self._offset(data)
        data[start:start] = data[start : start + self._rng.choice((1, 4, 16, 256))] * self._rng.choice((1, 2, 20))

    def _insert(self, data: bytearray) -> None:
        start = self._offset(data)
        data[start:start] = self._rng.choice(SPECIAL_BYTES)

    def _truncate(self, data: bytearray) -> None:
        del data[self._offset(data) :]

    def _splice(self, data: bytearray) -> None:
        other = self._rng.choice(self._samples)
        data[self._offset(data) :] = other[self._rng.randrange(len(other) + 1) :]


class JsonMutator:
    """Mutates JSON documents. Most results are valid JSON with unexpected values."""

    def __init__(self, samples: Sequence[Any], rng: random.Random) -> None:
        self._texts = [json.dumps(one) for one in samples]
        self._rng = rng
        self._raw = Mutator([text.encode() for text in self._texts], rng)

    def next(self) -> bytes:
        """Return the next input."""
        rng = self._rng
        if rng.random() < 0.2:
            return self._raw.next()
        value = json.loads(rng.choice(self._texts))
        for _ in range(rng.choice((0, 1, 1, 1, 2, 4))):
            value = self._changed(value)
        return json.dumps(value).encode()

    def _changed(self, value: Any) -> Any:
        rng = self._rng
        if not isinstance(value, dict | list) or not value or rng.random() < 0.05:
            return rng.choice(VALUES)
        if isinstance(value, list):
            position = rng.randrange(len(value))
            return [*value[:position], self._changed(value[position]), *value[position + rng.randrange(2) :]]
        name, act = rng.choice(list(value)), rng.random()
        if act < 0.15:
            return {key: one for key, one in value.items() if key != name}
        if act < 0.35:
            return {**value, rng.choice(NAMES): rng.choice(VALUES)}
        return {**value, name: self._changed(value[name])}
