"""Checks a loop's ``on_collapse``, ``on_plateau`` and ``budget``."""

from __future__ import annotations

from ringraft.base.request_error import RequestError
from ringraft.games.loop_settings import LoopSettings
from ringraft.state.records import PAUSED
from ringraft.state.tables import Tables
from ringraft.training.controller.safeguards import why_over_budget
from ringraft.training.history.loops import settings_of


def warnings(tables: Tables, settings: LoopSettings) -> list[str]:
    """Name the safeguards that cannot work."""
    texts = []
    has_prices = bool(tables.pools) or any(node.price is not None for node in tables.nodes.values())
    if settings.budget and not has_prices:
        texts.append("budget counts nothing, because no worker has a price: set node.cost_per_hour on each")
    if settings.rating_share == 0 and settings.on_collapse != "warn":
        texts.append("with rating_share=0, on_collapse sees only the games of gates and milestones")
    if settings.rating_share == 0 and settings.on_plateau != "warn":
        texts.append("with rating_share=0, on_plateau has no games that could show a plateau: raise rating_share")
    return texts


def check_budget(tables: Tables, loop_id: str) -> None:
    """Raise RequestError if a paused loop would pause again at once."""
    loop = tables.loops.get(loop_id)
    if loop is None or loop.state != PAUSED:
        return
    if (why := why_over_budget(tables, loop, settings_of(loop).budget)) is not None:
        raise RequestError("conflict", f"{loop_id} stays paused, because {why}: raise budget with 'ringraft loop set'")
