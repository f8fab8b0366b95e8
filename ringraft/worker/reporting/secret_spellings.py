"""The parts of a secret that a program may print alone, and the ways in which it may spell them."""

from __future__ import annotations

import base64
import html
import json
import re
import shlex
from collections.abc import Iterator
from typing import Final
from urllib.parse import quote, quote_plus, unquote

LINE_CHARS_MIN: Final = 8
"""A shorter line of a secret, such as a closing brace, gives nothing away."""
KEY_CHARS_MIN: Final = 12
"""A shorter piece of a hexadecimal key would now and then occur in a hash."""
END_CHARS: Final = range(8, 65)
"""The lengths at which the end of a secret is masked after an ellipsis. Programs show a shorter one on purpose."""

_RANDOM: Final = re.compile(r"\d[A-Za-z]|[a-z][A-Z]")
_PASSWORDS: Final = (
    re.compile(r"://[^/\s:@]*:([^/\s]+)@"),
    re.compile(r"^[^/\s:]+:(?!//|\d+$)(\S+)$"),
    re.compile(
        r"""(?:(?:password|pwd|secret|token|key|sig)["']? *[=:]|password ) *["']?([^\s"';&,]+)""", re.IGNORECASE
    ),
)
"""The password in a URL, in ``user:password``, and in a connection string, a query or a configuration file."""
_UNQUOTED: Final = ("", "/", "!*'()", "!#$%&'()*+,/:;=?@[]")
"""What stays unquoted in a URL's component, in a path, in JavaScript, and in a whole URL."""


def is_like_a_key(text: str) -> bool:
    """Whether a part of a secret is random enough to occur nowhere else."""
    return len(text) >= KEY_CHARS_MIN and _RANDOM.search(text) is not None


def passwords(secret: str) -> set[str]:
    """Return the passwords inside a secret, as they are written there and decoded."""
    found = {password for pattern in _PASSWORDS for password in pattern.findall(secret)}
    return found | set(map(unquote, found))


def pieces(secret: str) -> set[str]:
    """Return a secret's lines and the keys in it, also those of a PEM key inside JSON."""
    text = secret.replace("\\n", "\n")
    lines = {line.strip() for line in text.splitlines() if len(line.strip()) >= LINE_CHARS_MIN}
    return lines | set(filter(is_like_a_key, re.findall(r"[\w-]+", text)))


def ends(text: str) -> set[str]:
    """Return ``text`` as it looks when its start or its middle is cut out."""
    return {dots + text[-size:] for dots in ("...", "…") for size in END_CHARS if size < len(text)}


def escapes(text: str) -> set[str]:
    """Return ``text`` as it looks in JSON, Python, URLs, HTML and a shell's trace."""
    once = set(_in_code(text))
    twice = {again for escaped in once for again in _in_code(escaped)}  # An error quotes a line of JSON.
    in_urls = {quote_plus(text), *(quote(text, safe) for safe in _UNQUOTED)}
    in_urls |= {re.sub("%..", lambda escape: escape[0].lower(), quoted) for quoted in in_urls}
    in_shells = {shlex.quote(text).strip("'"), text.replace("'", "'\\''")}
    return {text, html.escape(text), *once, *twice, *in_urls, *in_shells} - {""}


def _in_code(text: str) -> Iterator[str]:
    yield json.dumps(text)[1:-1]
    yield json.dumps(text)[1:-1].replace("/", "\\/")
    yield json.dumps(text, ensure_ascii=False)[1:-1]
    yield repr(text)[1:-1]
    yield repr(f'{text}"')[1:-2]  # Beside a double quote, a single one is escaped.
    yield repr(text.encode())[2:-1]


def encodings(text: str) -> set[str]:
    """Return ``text`` in hexadecimal and base64, also as a part of a longer value such as ``user:password``."""
    data = text.encode()
    spellings = {data.hex(), data.hex().upper()}
    for encode in (base64.b64encode, base64.urlsafe_b64encode):
        spellings.add(encode(data).decode())
        for before, shared_chars in enumerate((0, 2, 3)):
            # The characters at both ends depend on the bytes around the value.
            spellings.add(encode(bytes(before) + data).decode()[shared_chars : (before + len(data)) * 4 // 3])
    return spellings
