"""The tables that a voter keeps in the archive's database besides the items."""

from __future__ import annotations

from ringraft.archive.audit import AuditTable
from ringraft.archive.failures import FailureTable
from ringraft.archive.file_owners import FileOwnerTable
from ringraft.archive.files import CheckpointTable
from ringraft.archive.folding import FoldTables
from ringraft.archive.outputs import JobOutputTable
from ringraft.archive.row import render_body
from ringraft.archive.store import DerivedTables
from ringraft.archive.usage import UsageTables
from ringraft.training.history.progress import ProgressTables
from ringraft.training.history.result_table import ResultTable

TABLES: tuple[DerivedTables, ...] = (
    ResultTable(render_body),
    FailureTable(),
    ProgressTables(),
    UsageTables(),
    CheckpointTable(),
    JobOutputTable(),
    FileOwnerTable(),
    FoldTables(),
    AuditTable(),
)
