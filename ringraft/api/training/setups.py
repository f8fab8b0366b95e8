"""Finds the experiments that a request names, and the config that each runs with."""

from __future__ import annotations

from typing import Final

from ringraft.api.games import variants
from ringraft.api.server.route import Call
from ringraft.api.work.routes import find_item
from ringraft.auth.problems import Problem
from ringraft.base.schema import ID_CHARS_MAX, String, shown
from ringraft.responses.parts import Json
from ringraft.run_key import UNNAMED, RunKey
from ringraft.state.records import LoopRecord
from ringraft.state.tables import Tables
from ringraft.training.history import loops
from ringraft.training.history.experiments import keys_of, newest_loop
from ringraft.training.history.lines import Line

EXPERIMENT: Final = String(ID_CHARS_MAX, 1, what="a run's name")
WHAT: Final = f"Names of runs; `{UNNAMED}` is the run without a name."


def key_of_name(tables: Tables, variant: str, name: str) -> str:
    """Raises Problem if the variant has no such experiment."""
    key = RunKey.join(variant, name)
    if key not in keys_of(tables, variant):
        raise Problem("not_found", f"{variant} has no run {shown(name)}{variants.missing_run_hint(tables, key)}")
    return key


async def config_of(call: Call, key: str, line: Line) -> tuple[LoopRecord | None, Json]:
    """The experiment's newest loop and its config. Without a loop, the config of its newest training."""
    if (record := newest_loop(call.node.replica.machine.tables, key)) is not None:
        return record, loops.config_of(record)
    work_id = next((row["work_id"] for row in reversed(line.rows) if row["work_id"]), None)
    item = await find_item(call, work_id) if work_id else None
    config = item["config"] if item is not None and isinstance(item["config"], dict) else {}
    return None, {name: config[name] for name in ("board_type", "num_players", "params") if name in config}
