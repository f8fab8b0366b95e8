"""Which settings the running node has loaded, and whether a release would start with others."""

from __future__ import annotations

import hashlib
import json
import re
import tempfile
from pathlib import Path
from typing import Any

from ringraft.fleet.onhost.prefix import OUTPUT_CHARS, SECRETS, UNIT_FILE, Prefix, process_identity, run, write

SETTINGS_FILES = ("cluster.yaml", "node.yaml")
TRY_S = 60
INVALID = 3
TRY = f"""
import json, pathlib, sys
from ringraft.config import ConfigError, load_settings
try:
    load_settings(json.loads(sys.argv[1]), files=[pathlib.Path(name) for name in sys.argv[2:]])
except ConfigError as error:
    print(error)
    sys.exit({INVALID})
"""
"""Uses only names that every release has."""


def settings(here: Prefix, params: dict[str, Any]) -> dict[str, Any]:
    """Return the settings files as ``written`` and as ``loaded``, and the other files ``replaced`` since the start."""
    now = _read(here)
    loaded = _noted(here) or now
    replaced = [name for name, digest in now["others"].items() if loaded["others"].get(name, digest) != digest]
    return {"written": now["texts"], "loaded": loaded["texts"], "replaced": replaced}


def note_loaded(here: Prefix) -> None:
    """Record the files as those that the running node has loaded, unless its record exists.

    This is called after a start, and before any change, because systemd and older releases start nodes without it.
    """
    if (pid := here.pid()) is not None and _noted(here) is None:
        write(here.loaded, json.dumps({"process": [pid, process_identity(pid)], **_read(here)}), 0o600)


def _noted(here: Prefix) -> dict[str, Any] | None:
    try:
        noted: dict[str, Any] = json.loads(here.loaded.read_text("utf-8"))
    except (FileNotFoundError, ValueError):
        return None
    pid = here.pid()
    return noted if pid is not None and noted["process"] == [pid, process_identity(pid)] else None


def _read(here: Prefix) -> dict[str, Any]:
    """The files that a node reads only at its start. Without systemd it reloads its token, certificate and keys."""
    if here.has_unit():
        others = [UNIT_FILE, *(here.etc / name for name in (*SECRETS, here.authority.name))]
    else:
        others = [] if here.has_token() else [here.etc / "secret"]
    return {
        "texts": {name: _bytes(here.etc / name).decode("utf-8", "replace") for name in SETTINGS_FILES},
        "others": {path.name: hashlib.sha256(_bytes(path)).hexdigest() for path in others},
    }


def _bytes(path: Path) -> bytes:
    return path.read_bytes() if path.is_file() else b""


def try_settings(here: Prefix, params: dict[str, Any]) -> dict[str, Any]:
    """Have an installed release load the settings ``files``. ``fault`` is its objection, or None."""
    unit = UNIT_FILE.read_text("utf-8") if here.has_unit() else ""
    credentials = re.findall(r"--set (\S+)=\$\{CREDENTIALS_DIRECTORY\}/(\S+)", unit)
    flags = json.dumps({key: str(here.etc / name) for key, name in credentials})
    with tempfile.TemporaryDirectory(dir=here.prefix) as scratch:
        paths = [Path(scratch, name) for name in SETTINGS_FILES]
        for path in paths:
            path.write_text(params["files"][path.name], "utf-8")
        command = [str(here.python(params["release"])), "-I", "-c", TRY, flags, *map(str, paths)]
        code, output = run(command, TRY_S, cwd=here.prefix)
    return {"fault": output.replace(scratch, str(here.etc)).strip()[-OUTPUT_CHARS:] if code == INVALID else None}
