"""The rule for when code that developers ship to a node can read the cluster secret there."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from ringraft.settings.tree import Settings

REPORT_KEY: Final = "code_reads_secret"
"""The key in a node's ``resources`` that is present if the rule holds for it."""
DANGER: Final = "shipped code can read the cluster secret, which makes every developer an administrator"
FIX: Final = (
    "turn off worker.allow_code there, or set worker.user to an account without rights; "
    "a worker that is no voter should have a token instead of the secret"
)


def code_reads_secret(values: Mapping[str, Any], *, has_secret: bool) -> bool:
    """Whether a node with these converted values runs shipped code as the user who owns its secret."""
    runs_code = "worker" in (values.get("node.roles") or ()) and bool(values.get("worker.allow_code"))
    return has_secret and runs_code and values.get("worker.user") is None


def is_exposed(settings: Settings) -> bool:
    """The same for a node's loaded settings."""
    worker = settings.worker
    values = {"node.roles": settings.node.roles, "worker.allow_code": worker.allow_code, "worker.user": worker.user}
    return code_reads_secret(values, has_secret=settings.auth.secret is not None)


def warning(node_ids: Sequence[str]) -> str:
    return f"on {', '.join(node_ids)}, {DANGER}; {FIX}"
