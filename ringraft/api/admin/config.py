"""Routes that show a node's settings and change the cluster-wide ones."""

from __future__ import annotations

import logging
import re
from typing import Any, cast, get_args

from ringraft.api.server.leader import commit, commit_verb, on_current_state
from ringraft.api.server.route import Answer, Call, Route
from ringraft.api.server.verbs import Body, Verb
from ringraft.auth.principals import Principal, Role
from ringraft.auth.problems import Problem
from ringraft.base.schema import Boolean, Checker, Choice, Fault, Field, Object, Schema
from ringraft.responses.admin import Config, ConfigChanged, Setting
from ringraft.settings.convert import number_schema, setting_types
from ringraft.settings.limits import LIMIT_OF, to_limit, to_setting
from ringraft.state.cluster.decide.node import MEMBERSHIP_MODES, MODES
from ringraft.state.commands import ChangeLimits, Op, SetMembership, SetMode
from ringraft.state.model import Command

log = logging.getLogger(__name__)

MODE = "consensus.mode"
MEMBERSHIP = "membership.mode"


def _is_switch(key: str) -> bool:
    """The log stores a switch as 0 or 1."""
    return setting_types()[key] is bool


def _schema_of(key: str) -> Schema:
    return Boolean() if _is_switch(key) else number_schema(*get_args(setting_types()[key]))


CHANGE = Object(
    {
        MODE: Field(Choice(MODES), "The consensus mode."),
        MEMBERSHIP: Field(Choice(MEMBERSHIP_MODES), "The failure detection mode."),
        # Whether a limit is valid depends on the other current limits.
        **{key: Field(_schema_of(key), "See `ringraft manual defaults.yaml`.", refers=True) for key in LIMIT_OF},
    }
)
FORMS = ({"required": [MODE], "maxProperties": 1}, {"required": [MEMBERSHIP], "maxProperties": 1})


async def config(call: Call) -> Config:
    """Return this node's settings with their origins. Cluster-wide values in the Raft log override local ones."""
    settings = call.node.settings
    rows: dict[str, Setting] = {
        f"{section}.{name}": {"value": value, "origin": settings.origin(f"{section}.{name}"), "changes": "restart"}
        for section, values in settings.to_public().items()
        for name, value in values.items()
    }
    for name in (MODE, MEMBERSHIP, *LIMIT_OF):
        rows[name]["changes"] = "cluster"
    if call.node.replica is not None:
        machine = call.node.replica.machine
        logged: dict[str, Any] = {name: _mode(call, name) for name in (MODE, MEMBERSHIP) if _mode(call, name)}
        if machine.is_configured:
            logged |= {key: to_setting(machine.limits, key) for key in LIMIT_OF}
            logged |= {key: bool(logged[key]) for key in LIMIT_OF if _is_switch(key)}
        for name, value in logged.items():
            rows[name] |= {"value": value, "origin": "log"}
    return {"node_id": call.service.node_id, "settings": rows}


async def change_config(call: Call) -> ConfigChanged:
    """Change cluster-wide settings through the log."""
    modes = [name for name in (MODE, MEMBERSHIP) if name in call.body]
    if not call.body or (modes and len(call.body) > 1):
        raise Problem(
            "invalid_field", f"send either {MODE} alone, {MEMBERSHIP} alone, or limits such as queue.items_max"
        )
    changed = await (_change_mode(call, modes[0]) if modes else _change_limits(call))
    return cast(ConfigChanged, {"status": changed["status"], **call.body})


def _changed_limits(body: Body, _principal: Principal) -> Op:
    return ChangeLimits(tuple((LIMIT_OF[key], to_limit(key, value)) for key, value in sorted(body.items())))


LIMITS = Verb("limits", Role.ADMIN, True, False, Checker(CHANGE), _changed_limits)


async def _change_limits(call: Call) -> ConfigChanged:
    try:
        changed: ConfigChanged = await commit_verb(call, LIMITS)
    except Problem as problem:
        raise _with_setting_names(problem) from None
    log.info("changed limits action=limits_set %s by=%s", call.body, call.principal.name)
    return changed


def _with_setting_names(problem: Problem) -> Problem:
    """Replace the internal names of limits in an error with the names of their settings."""
    key_of = {limit: key for key, limit in LIMIT_OF.items()}

    def named(text: str) -> str:
        return re.sub(r"[a-z_]+", lambda word: key_of.get(word[0], word[0]), text)

    problem.detail = named(problem.detail)
    problem.faults = tuple(
        Fault(f"/{named(fault.pointer.removeprefix('/limits/'))}", named(fault.message), fault.code)
        for fault in problem.faults
    )
    return problem


async def _change_mode(call: Call, name: str) -> ConfigChanged:
    mode = call.body[name]
    change = SetMode if name == MODE else SetMembership
    changed: ConfigChanged = await on_current_state(
        call, lambda: commit(call, Command(change(mode, _mode(call, name))))
    )
    log.info("changed %s action=mode_set mode=%s by=%s", name, mode, call.principal.name)
    return changed


def _mode(call: Call, name: str) -> str:
    tables = call.node.replica.machine.tables
    return str(tables.mode if name == MODE else tables.membership)


def routes() -> list[Route]:
    return [
        Route("GET", "/admin/config", config, (Role.ADMIN,), "Get this node's settings", "admin", is_local=True,
              answers=[Answer(200, "Every setting with its origin; secrets are hidden.", Config)],
              doc="`changes` says how a setting is changed: `cluster` by POST for all nodes, `restart` by restarting "
                  "the node with a new value."),
        Route("POST", "/admin/config", change_config, (Role.ADMIN,), "Change cluster-wide settings", "admin",
              answers=[Answer(200, "The change was committed.", ConfigChanged)],
              problems=("conflict", "idempotency_mismatch", "queue_full"), writes=True, body=CHANGE, body_forms=FORMS,
              body_example={MODE: "bully"},
              doc="Give one mode, or any of the settings that `ringraft manual defaults.yaml` marks as cluster-wide. "
                  "The change is atomic."),
    ]  # fmt: skip
