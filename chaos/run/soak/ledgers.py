"""Reads what each voter says of a paused run, and applies the rules of ``checks`` to it."""

from __future__ import annotations

from functools import partial
from typing import Final

from chaos.checkers import convergence
from chaos.checkers.history import Violation
from chaos.live.processes import NodeProcess
from chaos.run.final_reads import read_final_states
from chaos.run.soak import checks, game
from chaos.run.soak.checks import Ledger
from chaos.run.soak.meter import query
from chaos.run.soak.rig import Rig
from ringraft.archive.store import ARCHIVE_FILE
from ringraft.client import Datasets, Loops, Models, Ratings
from ringraft.client.items import Items
from ringraft.responses.training import Generation, PlayedItem

OWN_GROUP, OWN_ITEMS = "own", 3
"""Matches that a user has added. They are never folded."""
COMPLETED_MATCHES: Final = (
    "SELECT (SELECT TOTAL(count) FROM folded WHERE work_type = 'evaluation' AND state = 'COMPLETED') + COUNT(*) "
    "FROM item WHERE work_type = 'evaluation' AND state = 'COMPLETED'"
)


async def checked(rig: Rig, loop_id: str, before: Ledger | None) -> tuple[Ledger, list[Violation]]:
    """The ledger, and what else is wrong. Raises NotSettled if a voter's ledger stays wrong.

    A voter's archive follows its state, and one that was down first copies what it has missed from the others.
    """
    finals = await read_final_states(rig.client, {one.node_id: one.url for one in rig.voters}, rig.timeout())
    read: list[Ledger] = []

    async def wrong(node: NodeProcess) -> str:
        read.append(await _ledger_of(rig, node, loop_id))
        found = checks.ledger(read[-1], before, game.Journal.read(rig.journal))
        return "; ".join(f"{node.node_id}: {one}" for one in found)

    for node in rig.voters:
        await rig.until(partial(wrong, node))
    worker_logs = "".join(path.read_text("utf-8", "replace") for path in rig.machine_logs())
    return read[-1], [*convergence.same_digest(finals), *checks.acknowledged(read[-1], worker_logs)]


async def _ledger_of(rig: Rig, node: NodeProcess, loop_id: str) -> Ledger:
    client, at = rig.client, node.url
    datasets, items, ratings = Datasets(client, address=at), Items(client, address=at), Ratings(client, address=at)
    played, generations, results = list[PlayedItem](), list[Generation](), list[str]()
    first: int | None = 0
    while first is not None:
        page = await datasets.items(game.VARIANT, first=first, excluded=True)
        played, first = played + page["items"], page["next"]
    first = 1
    while first is not None:
        listed = await Models(client, address=at).generations(game.VARIANT, first=first)
        generations, first = generations + listed["items"], listed["next"]
    cursor: str | None = ""
    while cursor is not None:
        history = await ratings.history(limit=1000, cursor=cursor or None)
        results, cursor = results + [one["work_id"] for one in history["items"]], history["next_cursor"]
    others = [*await items.all(state="PENDING"), *await items.history(state="CANCELLED")]
    games, (group,) = sum(one["games"] for one in played), await items.groups(group=loop_id)
    matches = round(query(node.directory / ARCHIVE_FILE, COMPLETED_MATCHES)[0][0])
    totals = {
        "the dataset's games": ((await datasets.get(game.VARIANT))["games"], games),
        "the loop's games": ((await Loops(client, address=at).status(loop_id))["games"], games),
        "the games of the Training page": ((await ratings.progress(game.VARIANT))["games"]["total"], games),
        "the loop's completed items": (group["by_state"].get("COMPLETED", 0), len(played) + len(generations)),
        "the results of matches": (len(results), matches),
        "the user's own items": (len(await items.history(group=OWN_GROUP, state="COMPLETED")), OWN_ITEMS),
    }
    unplayed = [one["work_id"] for one in others if one["work_type"] == "selfplay"]
    return Ledger(played, unplayed, generations, results, totals)
