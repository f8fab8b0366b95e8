"""The schema of commands and records only grows, so that voters of different releases can share a log.

``tests/golden/language_vN.txt`` lists the commands and records of version N, field by field. It is written when version
N is released and never changes. A failure here means that a change would break clusters that run that version.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Iterator
from dataclasses import MISSING, dataclass
from pathlib import Path
from typing import Annotated, Any, get_args, get_origin, get_type_hints

import pytest

from ringraft.state.encoding.versions import KINDS, OPS, SINCE
from ringraft.state.model import BASELINE, COMMAND_VERSION, POSITIONAL, Since, fields_of, is_record_type
from ringraft.state.records import Item, ItemSpec

GOLDEN = Path(__file__).parents[2] / "golden"
RELEASED = range(BASELINE, COMMAND_VERSION)
"""The versions that have been released."""
ADVICE = f"""
A new field is the last of its record and has a default: NAME: Annotated[TYPE, Since({COMMAND_VERSION})] = DEFAULT
A new kind of command or record declares its version: @command(TAG, since={COMMAND_VERSION}), or @stored likewise
Never remove a field or change its type, position or default. CONTRIBUTING.md has an example."""


@dataclass(frozen=True, slots=True)
class StoredField:
    """One stored field of a record."""

    name: str
    hint: Any
    default: Any
    since: int

    def describe(self) -> str:
        is_plain = isinstance(self.hint, type) and not get_args(self.hint)
        kind = self.hint.__name__ if is_plain else re.sub(r"[a-z_]+[.]", "", str(self.hint))
        return f"  {self.name}: {kind}" + ("" if self.default is MISSING else f" = {self.default!r}")


def as_stored(hint: Any) -> Any:
    """Replace each ``positional`` named tuple by the tuple of its fields' types."""
    if hint in POSITIONAL:
        return tuple[*map(as_stored, get_type_hints(hint).values())]
    if get_origin(hint) is tuple:
        return tuple[*map(as_stored, get_args(hint))]
    return hint


def stored_fields(kind: Any) -> Iterator[StoredField]:
    hints = get_type_hints(kind, include_extras=True)
    for name, default in fields_of(kind):
        hint, since = hints[name], BASELINE
        if get_origin(hint) is Annotated:
            hint, *marks = get_args(hint)
            [since] = [mark.version for mark in marks if isinstance(mark, Since)]
        yield StoredField(name, as_stored(hint), default, since)


def within(hint: Any) -> Iterator[type[Any]]:
    """The record types that a type hint contains."""
    if is_record_type(hint):
        yield hint
    for arg in get_args(hint):
        yield from within(arg)


def types_of(version: int) -> Iterable[type[Any]]:
    """Every command and record type of ``version``, including nested ones."""
    found: dict[type[Any], None] = {}
    kinds = [kind for kind in (*OPS.values(), *KINDS.values(), ItemSpec, Item) if SINCE.get(kind, 0) <= version]
    while kinds:
        kind = kinds.pop(0)
        if kind not in found:
            found[kind] = None
            kinds += [one for part in stored_fields(kind) if part.since <= version for one in within(part.hint)]
    return found


def schema_text(version: int) -> str:
    """The schema of ``version`` as text, in the format of the golden file."""
    tags = {kind: f"command {tag}: " for tag, kind in OPS.items()}
    tags |= {kind: f"record {tag}: " for tag, kind in KINDS.items()}
    lines = []
    for heading, kind in sorted((tags.get(kind, "") + kind.__name__, kind) for kind in types_of(version)):
        lines += [heading, *(part.describe() for part in stored_fields(kind) if part.since <= version)]
    return "\n".join(lines) + "\n"


@pytest.mark.parametrize("version", RELEASED)
def test_the_schema_of_a_released_version_is_unchanged(version: int, request: pytest.FixtureRequest) -> None:
    path = GOLDEN / f"language_v{version}.txt"
    if request.config.getoption("--rewrite") and not path.exists():
        path.write_text(schema_text(version), "utf-8")
    assert schema_text(version).splitlines() == path.read_text("utf-8").splitlines(), ADVICE


def test_newer_fields_come_last_and_have_defaults() -> None:
    assert all(BASELINE < since <= COMMAND_VERSION for since in SINCE.values()), ADVICE
    for kind in types_of(COMMAND_VERSION):
        parts = list(stored_fields(kind))
        since = [part.since for part in parts]
        assert since == sorted(since) and since[-1:] <= [COMMAND_VERSION], f"{kind.__name__} has {since}: {ADVICE}"
        bare = [
            part.name for part in parts if part.since > max(BASELINE, SINCE.get(kind, 0)) and part.default is MISSING
        ]
        assert not bare, f"{kind.__name__} has {bare}: {ADVICE}"


def test_golden_files_keep_their_bytes() -> None:
    """Register a new golden file with ``sha256sum FILE >> SHA256SUMS``."""
    lines = (GOLDEN / "SHA256SUMS").read_text("utf-8").splitlines()
    listed = {name: sha256 for sha256, name in (line.split("  ") for line in lines)}
    found = {
        path.relative_to(GOLDEN).as_posix(): hashlib.sha256(path.read_bytes()).hexdigest()
        for path in GOLDEN.rglob("*")
        if path.is_file() and path.name != "SHA256SUMS"
    }
    assert found == listed
