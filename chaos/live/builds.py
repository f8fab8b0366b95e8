"""Makes a copy of this build that supports only the previous command version, for upgrade tests."""

from __future__ import annotations

import shutil
from pathlib import Path

import ringraft
from ringraft.state.model import COMMAND_VERSION

HIDE_NEWEST_FIELDS = f"""
_every_later = later_fields


def later_fields(kind: type[Any]) -> dict[str, Since]:
    return {{name: mark for name, mark in _every_later(kind).items() if mark.version < {COMMAND_VERSION}}}


def forgotten_fields(kind: type[Any]) -> set[str]:
    return _every_later(kind).keys() - later_fields(kind).keys()
"""
KNOWN = "OPS = {tag: op for tag, op in OPS.items() if SINCE.get(op, 0) <= COMMAND_VERSION}"
EDITS = (
    ("state/model.py", f"COMMAND_VERSION = {COMMAND_VERSION}", f"COMMAND_VERSION = {COMMAND_VERSION - 1}"),
    ("state/encoding/versions.py", "TAGS = {", f"{KNOWN}\nTAGS = {{"),
    ("state/encoding/fields.py", "in fields_of(kind)]", "in fields_of(kind) if name not in forgotten_fields(kind)]"),
    ("state/encoding/fields.py", "model import Epoch,", "model import Epoch, forgotten_fields,"),
    ("__init__.py", f'"{ringraft.__version__}"', f'"{ringraft.__version__}+before"'),
)  # fmt: skip


def older_build(directory: Path) -> Path:
    """Write the copy into ``directory``, where ``python -m ringraft.cli.voter`` starts it.

    Like an older release, it announces the previous command version and does not know the newest commands and fields.
    """
    source = Path(ringraft.__file__).parent
    target = directory / "ringraft"
    shutil.copytree(source, target, ignore=shutil.ignore_patterns("__pycache__"), dirs_exist_ok=True)
    # The default settings are beside the package in a checkout, and inside it when installed.
    beside = source.parent / "config"
    if beside.is_dir():
        shutil.copytree(beside, directory / "config", dirs_exist_ok=True)
    with (target / "state/model.py").open("a", encoding="utf-8") as file:
        file.write(HIDE_NEWEST_FIELDS)
    for name, now, before in EDITS:
        text = (target / name).read_text("utf-8")
        assert text.count(now) == 1, f"{name} has no single {now!r}"
        (target / name).write_text(text.replace(now, before), "utf-8")
    return directory
