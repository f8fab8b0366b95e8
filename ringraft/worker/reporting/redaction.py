"""Removes the values of an item's secrets from everything that its program reports."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from typing import Any, Final

MASK: Final = "***"
PART_CHARS_MIN: Final = 8
"""A line of a multi-line secret, or the start of a secret in a truncated error, is masked from this length on."""


class Redactor:
    """Masks secrets, both verbatim and in their JSON or Python escapes. Other encodings, such as base64, are missed."""

    def __init__(self, secrets: Iterable[str] = ()) -> None:
        forms: set[str] = set()
        for secret in filter(None, (secret.strip() for secret in secrets)):
            forms |= {secret, json.dumps(secret)[1:-1], repr(secret)[1:-1]}
            forms |= {line.strip() for line in secret.splitlines() if len(line.strip()) >= PART_CHARS_MIN}
        self._forms = sorted((_encoded(form) for form in forms), key=len, reverse=True)
        self._pattern = re.compile(b"|".join(map(re.escape, self._forms))) if forms else None
        self._held = b""

    def feed(self, data: bytes) -> bytes:
        """Redact the next chunk of output. A suffix that may be the start of a secret is held until the next chunk."""
        if self._pattern is None:
            return data
        data = self._held + data
        cut = self._open_end(data)
        for match in self._pattern.finditer(data):
            if match.start() < cut < match.end():
                cut = match.start()
        self._held = data[cut:]
        return self._pattern.sub(MASK.encode(), data[:cut])

    def flush(self) -> bytes:
        """Return the last bytes, which were held back as the possible start of a secret.

        Call it at the end of the output.
        """
        held, self._held = self._held, b""
        return self._masked(held, is_truncated=True)

    def text(self, text: str, *, is_truncated: bool = False) -> str:
        """``text`` without secrets. With ``is_truncated``, it may end in the middle of one."""
        if self._pattern is None:
            return text
        return self._masked(_encoded(text), is_truncated=is_truncated).decode(errors="replace")

    def value(self, value: Any) -> Any:
        """A JSON value without secrets in its strings, keys and numbers."""
        if self._pattern is None or value is None or isinstance(value, bool):
            return value
        if isinstance(value, dict):
            return {self.text(key): self.value(member) for key, member in value.items()}
        if isinstance(value, list | tuple):
            return [self.value(member) for member in value]
        if isinstance(value, str):
            return self.text(value)
        return MASK if _encoded(str(value)) in self._forms else value

    def report(self, body: dict[str, Any]) -> dict[str, Any]:
        """The body of a completion or failure without secrets. The hashes and sizes of artifacts are left intact."""
        if self._pattern is None:
            return body
        clean = {name: self.value(part) for name, part in body.items()}
        if "error" in body:
            clean["error"] = self.text(body["error"], is_truncated=True)
        if isinstance(body.get("artifacts"), list):
            for entry, original in zip(clean["artifacts"], body["artifacts"], strict=True):
                if isinstance(original, dict) and re.fullmatch("[0-9a-f]{64}", str(original.get("sha256"))):
                    if _encoded(original["sha256"]) not in self._forms:
                        entry.update({name: original[name] for name in ("sha256", "bytes") if name in original})
        return clean

    def _masked(self, data: bytes, *, is_truncated: bool) -> bytes:
        if self._pattern is None:
            return data
        data = self._pattern.sub(MASK.encode(), data)
        if is_truncated and len(data) - (cut := self._open_end(data)) >= PART_CHARS_MIN:
            return data[:cut] + MASK.encode()
        return data

    def _open_end(self, data: bytes) -> int:
        """Return the offset of the longest suffix of ``data`` that is a proper prefix of a secret."""
        cut = len(data)
        for form in self._forms:
            at = max(0, len(data) - len(form) + 1)
            while 0 <= (at := data.find(form[:1], at, cut)) and not form.startswith(data[at:]):
                at += 1
            cut = cut if at < 0 else at
        return cut


def _encoded(text: str) -> bytes:
    try:
        return text.encode(errors="surrogateescape")
    except UnicodeEncodeError:
        return text.encode(errors="replace")
