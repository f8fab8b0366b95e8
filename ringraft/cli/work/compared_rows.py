"""The rows of a comparison. In the answer, each has its fixed fields beside the columns that users have named."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from ringraft.responses.work import ComparisonTable, RerunRow


class ComparedRow(NamedTuple):
    work_id: str
    state: str
    diverged: bool
    error: str | None
    rerun: RerunRow | None
    cells: dict[str, Any]
    """The whole row, by the names of the table's columns."""


def rows_of(table: ComparisonTable) -> list[ComparedRow]:
    reruns = table["reruns"]
    return [
        ComparedRow(row["work_id"], row["state"], row["diverged"], row["error"], reruns.get(row["work_id"]), row)
        for row in table["items"]
    ]
