"""Finds this user's ``ringraft dev`` clusters.

A dev cluster has no authentication. It runs uploaded code only if its owner has created an approval file for that code.
"""

from __future__ import annotations

import json
import os
import tempfile
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from ringraft.base.approval import directory_fault

DIRECTORY_NAME: Final = "ringraft-dev"
STATE_FILE: Final = "dev.json"
"""The state file of the first dev cluster. Clients of release 0.2 read no other."""
STATE_FILES: Final = "dev*.json"
APPROVED: Final = "approved-bundles"


def approval_directory(addresses: Iterable[str]) -> Path | None:
    """Return the directory for approval files, or None unless an address belongs to a dev cluster of this user."""
    private = Path(tempfile.gettempdir()) / f"{DIRECTORY_NAME}-{os.getuid()}"
    if directory_fault(private) is not None:
        return None
    wanted = set(map(_endpoint, addresses))
    for path in sorted(private.glob(STATE_FILES)):
        with suppress(OSError, ValueError, KeyError):
            state = json.loads(path.read_text("utf-8"))
            nodes = {_endpoint(node["url"]) for node in state["nodes"].values() if node["url"]}
            directory = Path(state["directory"]) / APPROVED
            if directory.is_dir() and not nodes.isdisjoint(wanted):
                return directory
    return None


def _endpoint(address: str) -> str:
    return address.rpartition("://")[2].rstrip("/").replace("localhost:", "127.0.0.1:")
