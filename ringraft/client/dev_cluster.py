"""Finds this user's ``ringraft dev`` cluster.

A dev cluster has no authentication. It runs uploaded code only if its owner has created an approval file for that code.
"""

from __future__ import annotations

import json
import os
import tempfile
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from ringraft.base.approval import directory_fault

DIRECTORY_NAME: Final = "ringraft-dev"
STATE_FILE: Final = "dev.json"
APPROVED: Final = "approved-bundles"


def approval_directory(addresses: Iterable[str]) -> Path | None:
    """Return the directory for approval files, or None unless an address belongs to this user's dev cluster."""
    private = Path(tempfile.gettempdir()) / f"{DIRECTORY_NAME}-{os.getuid()}"
    if directory_fault(private) is not None:
        return None
    try:
        state = json.loads((private / STATE_FILE).read_text("utf-8"))
        nodes = {_endpoint(node["url"]) for node in state["nodes"].values() if node["url"]}
        directory = Path(state["directory"]) / APPROVED
    except (OSError, ValueError, KeyError):
        return None
    return directory if directory.is_dir() and not nodes.isdisjoint(map(_endpoint, addresses)) else None


def _endpoint(address: str) -> str:
    return address.rpartition("://")[2].rstrip("/").replace("localhost:", "127.0.0.1:")
