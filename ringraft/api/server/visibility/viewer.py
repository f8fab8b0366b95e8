"""Decides who sees the content of jobs and uploaded code. Only the credential and one setting decide."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from ringraft.api.server.trust import is_stranger
from ringraft.auth.principals import Principal, Role
from ringraft.auth.problems import Problem
from ringraft.state.tables import Tables

WITHHELD: Final = "(only developers and admins see this)"
"""Stands for a text that a job has written."""
WHY: Final = (
    "a job's command, variables, inputs, output, error and files, and all uploaded code, are for developers and "
    "admins; use a developer's token, or have an admin run: ringraft config set auth.open_jobs_to_readers=true"
)


@dataclass(frozen=True, slots=True)
class Viewer:
    """A caller who may not see the content of jobs."""

    node_id: str | None
    """In lower case, if it is a worker. It sees the jobs that it holds."""
    tables: Tables | None
    is_about_job: bool = False
    """Whether the item in the request's path is a job."""


def sees_jobs(tables: Tables | None, principal: Principal) -> bool:
    """A node without the log has no ``tables``. It knows neither the setting nor which workers are trusted."""
    if principal.may((Role.DEVELOPER, Role.PEER)):
        return True
    if tables is not None and tables.limits.opens_jobs_to_readers:
        return True
    return principal.role is Role.WORKER and not is_stranger(tables, principal)


def refusal(principal: Principal, what: str) -> Problem:
    who = f"the role {principal.role}"
    if principal.role is Role.WORKER:
        who = "an untrusted worker, unless it holds a lease that needs it"
    return Problem("forbidden", f"{what} is withheld from {who}: {WHY}")
