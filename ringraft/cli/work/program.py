"""The part of ``work show`` that says what an item's program really got."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from ringraft.cli.support.items import Item, can_reproduce
from ringraft.client import ClientError

if TYPE_CHECKING:
    from ringraft.client import Client

READ_S: Final = 3.0
"""The item is shown without its program if the logs take longer. An old worker's log may be on a lost machine."""
PLAYER_FIELDS: Final = ("model", "candidate", "opponent")


async def with_program(client: Client, item: Item) -> Item:
    """Return the item with the field ``program``, if it is known what its program got."""
    import asyncio

    from ringraft.base import invocation, run_config
    from ringraft.client import Queue
    from ringraft.client.output import read_invocation

    config = item["config"]
    if item.get("runs_code") and "withheld" not in item:
        values = run_config.values_of(config)
        arguments = [run_config.fill(argument, values) for argument in config["command"]]
        command = invocation.shell_line(arguments)
        return {**item, "program": {"attempt": None, "command": command, "seed": None, "request": None, "inputs": {}}}
    if "board_type" not in config or not (item.get("history") or item.get("lease")):
        return item
    with suppress(ClientError, TimeoutError):
        async with asyncio.timeout(READ_S):
            noted = await read_invocation(client, item["work_id"], await Queue(client).attempts(item["work_id"]))
        if noted is not None:
            attempt, given = noted
            program = {"command": given.command, "seed": given.seed, "request": given.request, "inputs": given.inputs}
            return {**item, "program": {"attempt": attempt["attempt"], **program}}
    return item


def program_fields(item: Item) -> list[tuple[str, Any]]:
    """Return the lines about the program of an item from ``with_program``."""
    program, config = item.get("program"), item["config"]
    if program is None:
        if "game" in item and "seed" in config:
            return [("seed", "derived from the config's; no log has it, but ringraft work reproduce shows it")]
        return []
    seed = program["seed"]
    if seed is not None and config.get("seed", seed) != seed:
        seed = f"{seed} (derived from the config's)"
    filled = program["inputs"].get("filled", {})
    fields = [(name, filled.get(name)) for name in PLAYER_FIELDS]
    fields += [("seed", seed), ("command", program["command"]), ("request", program["request"])]
    if item["state"] == "FAILED" and can_reproduce(item):
        fields.append(("to debug", f"ringraft work reproduce {item['work_id']}"))
    return [(name, value) for name, value in fields if value is not None]
