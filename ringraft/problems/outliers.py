"""The problems of workers whose match results differ from the other workers'."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from ringraft.problems.problem import ERROR, Notice, Problem
from ringraft.requests.topics import page_of
from ringraft.responses.problem_kinds import Kind
from ringraft.state.tables import Tables
from ringraft.state.training.outliers import set_aside
from ringraft.state.view import rfc3339
from ringraft.training.history.workers import Suspect


def of_outliers(tables: Tables, suspects: Iterable[Suspect]) -> Iterator[Problem]:
    """``suspects`` are those of the leader's last search."""
    for name, outlier in tables.outliers.items():
        if outlier.since_wall_ms is not None and name not in tables.distrusts:
            cause = (
                f"{outlier.node_id} is out of service for matches, because its results differ, and those since "
                f"{rfc3339(outlier.since_wall_ms)} do not count: {outlier.cause}"
            )
            fix = f"to take its self-play games out too, run ringraft node ban {outlier.node_id}"
            title = f"Worker {outlier.node_id} is out of service for matches"
            notice = Notice("training", title, (f"worker_outlier:{name}:{outlier.wall_ms}",))
            page = page_of("machines", node=outlier.node_id)
            yield Problem(Kind.WORKER_OUTLIER, outlier.node_id, ERROR, cause, fix, page, outlier.wall_ms, notice)
    aside = set_aside(tables)
    for node_id, _, why, rival in suspects:
        if rival is not None and node_id not in aside and rival not in aside:
            first, second = sorted((node_id, rival))
            cause = f"{first} and {second} disagree, and no third worker tells which is right: {why}"
            fix = "add a worker, or ban the wrong one; see their results with ringraft elo history"
            notice = Notice("training", f"Workers {first} and {second} disagree")
            yield Problem(
                Kind.WORKERS_DISAGREE, first, ERROR, cause, fix, page_of("machines", node=first), None, notice
            )
