"""Finds the config that a run trains with. It may be in the archive."""

from __future__ import annotations

from ringraft.api.server.route import Call
from ringraft.api.work.routes import find_item
from ringraft.responses.parts import Json
from ringraft.state.records import LoopRecord
from ringraft.training.history import loops
from ringraft.training.history.experiments import newest_loop
from ringraft.training.history.lines import Line


async def config_of(call: Call, key: str, line: Line) -> tuple[LoopRecord | None, Json]:
    """The experiment's newest loop and its config. Without a loop, the config of its newest training."""
    if (record := newest_loop(call.node.replica.machine.tables, key)) is not None:
        return record, loops.config_of(record)
    work_id = next((row["work_id"] for row in reversed(line.rows) if row["work_id"]), None)
    item = await find_item(call, work_id) if work_id else None
    config = item["config"] if item is not None and isinstance(item["config"], dict) else {}
    return None, {name: config[name] for name in ("board_type", "num_players", "params") if name in config}
