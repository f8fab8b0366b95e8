"""What voters of different releases say to each other through the log: it only grows, and nothing said before changes.

``tests/golden/language_vN.txt`` lists the commands and records that version N knows, field by field, and ``lives_vN``
has logs of it with the state's digest after each entry. They are written when version N is closed, and stay: whoever
fails here has changed what a cluster that runs it relies on.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Iterator
from dataclasses import MISSING, dataclass
from pathlib import Path
from typing import Annotated, Any, get_args, get_origin, get_type_hints

import pytest

from ringraft.state.encoding.codec import KINDS
from ringraft.state.encoding.versions import OPS, SINCE
from ringraft.state.model import BASELINE, COMMAND_VERSION, Since, fields_of, is_record_type
from ringraft.state.records import Item, ItemSpec

GOLDEN = Path(__file__).parents[2] / "golden"
CLOSED = range(BASELINE, COMMAND_VERSION)
"""Versions that a release may speak already."""
ADVICE = f"""
A new field is the last of its record and has a default: NAME: Annotated[TYPE, Since({COMMAND_VERSION})] = DEFAULT
A new kind of command or record has a line in versions.SINCE: KIND: {COMMAND_VERSION}
No field goes, and none gets another type, place or default. CONTRIBUTING.md has an example."""


@dataclass(frozen=True, slots=True)
class Part:
    """One field of a record that is written."""

    name: str
    hint: Any
    default: Any
    since: int

    def told(self) -> str:
        is_plain = isinstance(self.hint, type) and not get_args(self.hint)
        kind = self.hint.__name__ if is_plain else re.sub(r"[a-z_]+[.]", "", str(self.hint))
        return f"  {self.name}: {kind}" + ("" if self.default is MISSING else f" = {self.default!r}")


def parts_of(kind: Any) -> Iterator[Part]:
    hints = get_type_hints(kind, include_extras=True)
    for name, default in fields_of(kind):
        hint, since = hints[name], BASELINE
        if get_origin(hint) is Annotated:
            hint, *marks = get_args(hint)
            [since] = [mark.version for mark in marks if isinstance(mark, Since)]
        yield Part(name, hint, default, since)


def within(hint: Any) -> Iterator[type[Any]]:
    """The records that a type is made of."""
    if is_record_type(hint):
        yield hint
    for arg in get_args(hint):
        yield from within(arg)


def spoken(version: int) -> Iterable[type[Any]]:
    """Every kind of command and record that version ``version`` knows, with those inside others."""
    found: dict[type[Any], None] = {}
    kinds = [kind for kind in (*OPS.values(), *KINDS.values(), ItemSpec, Item) if SINCE.get(kind, 0) <= version]
    while kinds:
        kind = kinds.pop(0)
        if kind not in found:
            found[kind] = None
            kinds += [one for part in parts_of(kind) if part.since <= version for one in within(part.hint)]
    return found


def language(version: int) -> str:
    """All that version ``version`` can say."""
    tags = {kind: f"command {tag}: " for tag, kind in OPS.items()}
    tags |= {kind: f"record {tag}: " for tag, kind in KINDS.items()}
    lines = []
    for told, kind in sorted((tags.get(kind, "") + kind.__name__, kind) for kind in spoken(version)):
        lines += [told, *(part.told() for part in parts_of(kind) if part.since <= version)]
    return "\n".join(lines) + "\n"


@pytest.mark.parametrize("version", CLOSED)
def test_what_a_closed_version_can_say_stays_as_it_is(version: int, request: pytest.FixtureRequest) -> None:
    path = GOLDEN / f"language_v{version}.txt"
    if request.config.getoption("--rewrite") and not path.exists():
        path.write_text(language(version), "utf-8")
    assert language(version).splitlines() == path.read_text("utf-8").splitlines(), ADVICE


def test_what_came_later_stands_last_and_has_a_default() -> None:
    assert all(BASELINE < since <= COMMAND_VERSION for since in SINCE.values()), ADVICE
    for kind in spoken(COMMAND_VERSION):
        parts = list(parts_of(kind))
        since = [part.since for part in parts]
        assert since == sorted(since) and since[-1:] <= [COMMAND_VERSION], f"{kind.__name__} has {since}: {ADVICE}"
        bare = [
            part.name for part in parts if part.since > max(BASELINE, SINCE.get(kind, 0)) and part.default is MISSING
        ]
        assert not bare, f"{kind.__name__} has {bare}: {ADVICE}"


def test_golden_files_keep_their_bytes() -> None:
    """``sha256sum FILE >> SHA256SUMS`` adds a new one."""
    lines = (GOLDEN / "SHA256SUMS").read_text("utf-8").splitlines()
    listed = {name: told for told, name in (line.split("  ") for line in lines)}
    found = {
        path.relative_to(GOLDEN).as_posix(): hashlib.sha256(path.read_bytes()).hexdigest()
        for path in GOLDEN.rglob("*")
        if path.is_file() and path.name != "SHA256SUMS"
    }
    assert found == listed
