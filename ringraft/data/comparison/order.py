"""Ranks the rows of a table by one column."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from enum import IntEnum
from typing import Any, Final

from ringraft.base.schema import nearest, shown
from ringraft.data.comparison import objective
from ringraft.data.comparison.extremes import PREFIXES
from ringraft.data.comparison.fields import NOT_FINITE, Cell
from ringraft.data.comparison.table import FIXED, STEP_ROWS, Column, Kind, Table
from ringraft.data.curve import X_FIELDS

NAMES_SHOWN: Final = 40
"""The most columns that the error for an unknown one lists."""
STOPPED: Final = frozenset({"FAILED", "CANCELLED"})


class UnknownColumn(ValueError):
    """The message names the columns that exist."""


class _Tier(IntEnum):
    """Rows are ranked within a tier. The tiers keep their order in both directions."""

    NUMBER = 0
    STOPPED = 1
    """A number that an item reported before it failed or was cancelled. Such an item is never the best."""
    TEXT = 2
    INFINITE = 3
    NAN = 4
    MISSING = 5


@dataclass(frozen=True, slots=True)
class Order:
    """A column and a direction."""

    column: Column
    is_descending: bool

    def __str__(self) -> str:
        """The text that ``order_of`` reads."""
        sign = "-" if self.is_descending else "+" if self.column.name.startswith(("-", "+")) else ""
        return sign + self.column.name


def order_of(table: Table, sort: str) -> Order:
    """Read ``loss``, ``-loss`` or ``result.loss``. Raises UnknownColumn."""
    name = unsigned(sort)
    if name in FIXED:
        diverged = [row in table.diverged for row in range(len(table.work_ids))]
        cells: list[Any] = [table.work_ids, table.states, diverged, table.errors]
        return Order(Column(Kind.PARAMETER, name, cells[FIXED.index(name)], name), sort.startswith("-"))
    known = {f"{one.kind}.{one.field}": one for one in table.columns} | {one.name: one for one in table.columns}
    if name in known:
        return Order(known[name], sort.startswith("-"))
    names = [one.name for one in table.columns]
    near = nearest(name, [*names, *(prefix + one for one in table.curves for prefix in PREFIXES)])
    more = f" and {len(names) - NAMES_SHOWN} more" if len(names) > NAMES_SHOWN else ""
    raise UnknownColumn(
        f"there is no column {shown(name)}{f' (did you mean {near}?)' if near else ''}; "
        f"the columns are {', '.join((*FIXED, *names[:NAMES_SHOWN]))}{more}"
        + ("; min.NAME and max.NAME are the lowest and the highest value of a metric" if table.curves else "")
    )


def unsigned(sort: str) -> str:
    """The name in a sort order."""
    return sort[1:] if sort.startswith(("-", "+")) else sort


def default_order(table: Table) -> Order | None:
    """Best first by the column that most likely is the objective. Else lowest first by a result that varies."""
    reported = [one for one in table.columns if one.kind is not Kind.PARAMETER and one.field not in X_FIELDS]
    objectives = [one for one in reported if one.better]
    if objectives:
        column = min(objectives, key=lambda one: (one.kind is Kind.METRIC, objective.preference(one.field)))
        return Order(column, column.better == "higher")
    varying = (one for one in reported if one.field != "seed" and len(set(one.cells) - {None}) > 1)
    return Order(next(varying, reported[0]), False) if reported else None


def rank(table: Table, order: Order, rows: list[int]) -> Iterator[None]:
    """Sort ``rows`` in place, in steps. Equal rows keep their order."""
    is_reported = order.column.kind is not Kind.PARAMETER
    tiers: list[list[int]] = [[] for _ in _Tier]
    keys: dict[int, Any] = {}
    for count, row in enumerate(rows):
        tier, keys[row] = _place(order.column.cells[row], is_reported=is_reported)
        if is_reported and tier is _Tier.NUMBER and table.states[row] in STOPPED:
            tier = _Tier.STOPPED
        tiers[tier].append(row)
        if count % STEP_ROWS == 0:
            yield
    rows.clear()
    for members in tiers:
        rows += sorted(members, key=keys.__getitem__, reverse=order.is_descending)
        yield


def _place(value: Cell, *, is_reported: bool) -> tuple[_Tier, float | str]:
    if value is None:
        return _Tier.MISSING, 0
    if not isinstance(value, str):
        return _Tier.NUMBER, value
    if (spelling := NOT_FINITE.get(value.lower())) == "NaN":
        return _Tier.NAN, 0
    if spelling is not None:
        return _Tier.INFINITE if is_reported else _Tier.NUMBER, float(spelling)
    if value.isascii() and value.removeprefix("-").isdecimal():  # An integer that is too large for JSON.
        return _Tier.NUMBER, int(value)
    return _Tier.TEXT, value
