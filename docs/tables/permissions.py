"""The table of effects, from the one that the API enforces."""

from __future__ import annotations

from docs.tables.render import table
from ringraft.auth.effects import TABLE, Area, Effect
from ringraft.auth.principals import Role

INTRODUCTION = """
Each effect needs its role however it is asked for. All but the routine ones get an entry in
[the audit log](../security.md#the-audit-log). A developer may do what a submitter may, and an admin everything.
"Workers" means the [follow-ups](../security.md#follow-ups) of a report, which are limited for an untrusted worker."""
COLUMNS = ("Effect", "Who may", "What it is", "How it is undone")


def _row(effect: Effect) -> tuple[str, str, str, str]:
    role = "a join token" if effect.role is Role.OPEN else f"`{effect.role}`"
    holders = f"{role}, workers" if effect.is_for_workers_too else role
    return f"`{effect.name}`", holders, effect.text[0].upper() + effect.text[1:], effect.undo


TABLES = [INTRODUCTION, *(table(area, COLUMNS, (_row(one) for one in TABLE if one.area is area)) for area in Area)]
