"""What the fleet's commands learn about a host. ``--json`` prints it with the host's result."""

from __future__ import annotations

from typing import Any, NotRequired, TypedDict

from ringraft.responses.cluster import ClusterStatus

LastUpdate = TypedDict("LastUpdate", {"from": "str | None", "to": str, "at_s": float})
_Move = TypedDict("_Move", {"from": "str | None", "to": str}, total=False)


class HealthAnswer(TypedDict):
    """The answer at the node's port to ``GET /health``. If none came, ``status`` is 0 and ``detail`` says why."""

    status: int
    body: Any
    detail: NotRequired[str]


class Facts(_Move, total=False):
    """Each step adds some fields, and a host that has failed may have none."""

    # From ``survey.probe``.
    python: str
    machine: str
    libc: str
    disk_free_bytes: int
    disk_percent: float
    is_container: bool
    has_systemd: bool
    has_unit: bool
    has_data: bool
    has_store_keys: bool
    provider_keys: list[str]
    has_secret: bool
    has_token: bool
    authority: str | None
    release_key: str | None
    address: str | None
    current: str | None
    previous: str | None
    last_update: LastUpdate | None
    releases: list[str]
    command_versions: dict[str, int | None]
    pid: int | None
    health: HealthAnswer | None
    certificate_days_left: float | None
    reached_at: str | None

    # From the steps of single commands.
    advice: str
    needs_restart_for: list[str]
    remedy: str
    is_current: bool
    seen: Facts
    running: bool
    runs: bool
    status: ClusterStatus
    accepts_given: bool | None
    held: list[int | None]
