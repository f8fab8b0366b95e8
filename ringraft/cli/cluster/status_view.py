"""Lays out the screen of ``ringraft status``."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import Any

from rich.console import Group, RenderableType
from rich.text import Text

from ringraft.cli.files.check import UNCHECKED
from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.output import ago, clip, escape_controls, format_duration, plural
from ringraft.cli.support.reasons import readable
from ringraft.cli.support.tables import Table

DEMAND_CHARS_MAX = 240
EVENTS_SHOWN = 5
QUEUES_SHOWN = 8
DEMANDS_SHOWN = 3
NAMES_SHOWN = 3
"""The most node or GPU names in one table cell. The rest appear as "and N more"."""

CHECKS_SHOWN = ("archive", "links", "loops")
"""The checks of each voter's ``/health`` that the leader's status does not cover."""

WORKER_STATES = ("alive", "suspect", "dead", "left")
STYLES = {"ok": "bold green", "degraded": "bold yellow"}
"""The colour of each health state. Any other state is red."""

Answer = Mapping[str, Any]


def exit_code_of(seen: Answer) -> ExitCode:
    """Return exit code 0 if the cluster has a leader and a quorum, else 5."""
    cluster = seen["status"]
    return ExitCode.OK if cluster["leader_id"] and cluster["has_quorum"] else ExitCode.UNHEALTHY


def health(seen: Answer) -> tuple[str, str]:
    """Return the cluster's health state, such as ``ok`` or ``no quorum``, and the reason for it."""
    cluster, work = seen["status"], seen["work"]
    votes, needed = len(cluster["voters"]), cluster["quorum_size"]
    failed = [one for one in seen.get("failed_checks", ()) if one["name"] in CHECKS_SHOWN]
    cause = "".join(f"{one['node_id']}: {clip(one['detail'], DEMAND_CHARS_MAX)}" for one in failed[:1])
    if not cluster["has_quorum"]:
        why = f"{cluster['voters_alive']} of {votes} voters answer, {needed} are needed; writes fail"
        return "no quorum", f"{why}; {cause}" if cause else why
    if not cluster["leader_id"]:
        return "no leader", "an election is in progress; writes are waiting"
    down = [voter["node_id"] for voter in cluster["voters"] if not voter.get("alive", True)]
    if down:
        left = len(cluster["voters"]) - len(down) - needed
        spare = f"{plural(left, 'more failure')} can be tolerated" if left else "the next failure stops writes"
        return "degraded", f"no answer from {names(down)}; writes work, {spare}" + (cause and f"; {cause}")
    if fault := (cluster.get("store") or {}).get("fault"):
        return "degraded", fault
    if urgent := [one for one in seen.get("file_problems", ()) if one["is_urgent"]]:
        return "degraded", urgent[0]["detail"]
    if work["backpressure"]["active"]:
        return "degraded", f"the queue is full: {work['total_items']} of {work['backpressure']['items_max']} items"
    if out := _out_of_service(seen):
        workers, types = (names(sorted({one[key] for one in out})) for key in ("node_id", "work_type"))
        return "degraded", f"{workers} out of service for {types}: {out[0]['reason']}"
    failing = [name for name, loop in cluster["background_loops"].items() if loop.get("fault")]
    if failing:
        return "degraded", f"background loop {names(failing)} is failing on {cluster['node_id']}; see its log"
    if cause:
        return "degraded", cause
    unchecked = f"; {UNCHECKED['detail']}" if UNCHECKED in seen.get("file_problems", ()) else ""
    dead = [loop["id"] for loop in _dead_loops(seen.get("loops", ()))]
    stopped = f"; {names(dead)} failed" if dead else ""
    return "ok", f"{plural(votes, 'voter')}, {plural(cluster['alive_peers'], 'node')} alive{unchecked}{stopped}"


def _out_of_service(seen: Answer) -> list[Answer]:
    """The rows of live workers that are out of service. One on trial gets work again."""
    alive = {peer["node_id"] for peer in seen["peers"] if peer["state"] == "alive"}
    rows = seen["status"].get("out_of_service", ())
    return [one for one in rows if one["node_id"] in alive and not one["is_on_trial"]]


def view(seen: Answer) -> RenderableType:
    """Build the status screen. Its height is bounded, however many workers and work types there are."""
    cluster, work = seen["status"], seen["work"]
    word, why = health(seen)
    head = Text(word, STYLES.get(word, "bold red"))
    head.append(f": {why}", "")
    parts: list[RenderableType] = [
        head,
        f"cluster {cluster['cluster_id'] or 'none'}  leader {cluster['leader_id'] or 'none'}  term {cluster['term']}  "
        f"{cluster['mode']['consensus']}"
        + ("" if cluster["node_id"] == cluster["leader_id"] else f"  seen from {cluster['node_id']}"),
        "",
        Table(("VOTER", "!ROLE", "?TERM#", "APPLIED#", "BEHIND#", "FSYNC P99#", "SEEN#", "?VERSION"), voters(seen)),
    ]
    if workers := list(workers_by_state(seen)):
        parts += ["", Table(("WORKERS", "NODES#", "RUNNING#", "GPUS~", "NAMES"), workers), *gpus(seen)]
    parts += ["", Table(("QUEUE", "READY#", "RUNNING#", "DELAYED#", "BLOCKED#", "FAILED#", "OLDEST#"), queues(work))]
    parts += list(_demands(work.get("demands") or ()))
    of_files = (one for one in seen.get("file_problems", ()) if one != UNCHECKED)
    for one in of_files:
        topic = "" if "pool" in one or "voter" in one else "files: "
        parts.append(Text(escape_controls(f"{topic}{one['detail']}; {one['fix']}")))
    parts += list(islice(_loop_problems(seen.get("loops", ())), DEMANDS_SHOWN))
    parts += [Text(_receiver_problem(one), "yellow") for one in seen.get("failing_receivers", ())[:DEMANDS_SHOWN]]
    if seen["events"]:
        newest = list(seen["events"])[: -EVENTS_SHOWN - 1 : -1]
        parts += ["", Table(("WHEN#", "!EVENT", "DETAIL~"), map(_event, newest))]
    return Group(*parts)


def _dead_loops(loops: Sequence[Answer]) -> Iterator[Answer]:
    """The failed loops that no other loop has followed."""

    def line_of(loop: Answer) -> list[Any]:
        return [loop.get(key) for key in ("board_type", "num_players", "name")]

    for loop in loops:
        later = (one for one in loops if one["created_at"] > (loop.get("ended_at") or loop["created_at"]))
        if loop.get("failed_item") and not any(line_of(one) == line_of(loop) for one in later):
            yield loop


def _loop_problems(loops: Sequence[Answer]) -> Iterator[Text]:
    """A line for each loop that has died, and then for each that no worker can run."""
    for loop in _dead_loops(loops):
        line = f"{loop['id']} failed: {escape_controls(loop['why'])}"
        yield Text(_shortened(line, f"ringraft loop status {loop['id']}"), "red")
    for loop in loops:
        if loop.get("why") and not loop.get("failed_item") and loop["state"] in ("running", "pending"):
            line = f"{loop['id']} is stuck: {escape_controls(readable(loop['why']))}"
            yield Text(_shortened(line, f"ringraft loop status {loop['id']}"), "yellow")


def _receiver_problem(one: Answer) -> str:
    return f"notify: {one['id']} gets no messages ({one['waiting']} waiting): {one['error']}; see ringraft notify list"


def _shortened(line: str, whole: str) -> str:
    """Clip a long line, and then name the command that shows it ``whole``."""
    return line if len(line) <= DEMAND_CHARS_MAX else f"{clip(line, DEMAND_CHARS_MAX)} (see {whole})"


def voters(seen: Answer) -> Iterator[tuple[Any, ...]]:
    """Yield a table row for each voter.

    Term, fsync time and version are shown only for a voter that answered directly.
    """
    cluster = seen["status"]
    for row in cluster["voters"]:
        own = seen["voters"].get(row["node_id"], {})
        name, contact = row["node_id"], format_duration(row["last_contact_s"])
        if not row.get("alive", True):
            yield name, "down", None, None, None, None, contact, None
            continue
        role = "leader" if row["node_id"] == cluster["leader_id"] else row["role"]
        sync = own.get("sync_p99_ms")
        shown = None if sync is None else f"{sync:.1f} ms"
        yield name, role, own.get("term"), row["applied_index"], row["behind"], shown, contact, own.get("version")


def workers_by_state(seen: Answer) -> Iterator[tuple[Any, ...]]:
    """A row for each worker state that occurs, with its nodes, leases and GPUs."""
    leases = seen["work"]["leases_by_node"]
    of_state: dict[str, list[Answer]] = {}
    out = {one["node_id"] for one in _out_of_service(seen)}
    for peer in seen["peers"]:
        if "worker" in peer["roles"]:
            of_state.setdefault("out of service" if peer["node_id"] in out else peer["state"], []).append(peer)
    for state in (name for name in (*WORKER_STATES, "out of service") if name in of_state):
        peers = of_state[state]
        gpus = Counter(str(gpu["name"]) for peer in peers for gpu in peer.get("gpus") or ())
        models = names([f"{count}×{name}" for name, count in gpus.most_common()], 2) if gpus else None
        node_ids = [peer["node_id"] for peer in peers]
        yield state, len(peers), sum(leases.get(node_id, 0) for node_id in node_ids), models, names(node_ids)


def gpus(seen: Answer) -> Iterator[str]:
    """One line with the load, temperature and errors of the live nodes' GPUs, if any driver reports them."""
    found = [(gpu, peer["node_id"]) for peer in seen["peers"] if peer["state"] == "alive" for gpu in _gpu_reports(peer)]

    def known(name: str) -> list[tuple[int, str]]:
        return [(gpu[name], node_id) for gpu, node_id in found if gpu.get(name) is not None]

    parts = []
    if loads := known("percent"):
        parts.append(f"{sum(load for load, _ in loads) / len(loads):.0f} % busy")
    if temperatures := known("celsius"):
        celsius, node_id = max(temperatures)
        parts.append(f"hottest {celsius} °C on {node_id}")
    if faulty := sorted({node_id for errors, node_id in known("errors") if errors}):
        parts.append(f"memory errors on {names(faulty)} (reset the GPU)")
    if parts:
        yield f"GPUs: {', '.join(parts)}"


def _gpu_reports(peer: Answer) -> list[Answer]:
    """A node's report on each of its GPUs. An older release sends only their names."""
    return [gpu for gpu in peer.get("gpus") or () if isinstance(gpu, dict)]


def queues(work: Answer) -> Iterator[tuple[Any, ...]]:
    """A row for each work type, the busiest first."""
    paused = set(work["paused_types"])

    def live(row: Mapping[str, int]) -> int:
        return row["ready"] + row["leased"] + row["delayed"] + row["blocked"]

    ordered = sorted(work["queues"].items(), key=lambda one: (-live(one[1]), one[0]))
    for name, row in islice(ordered, QUEUES_SHOWN):
        shown = name + (" (paused)" if name in paused else "")
        counts = (row[column] for column in ("ready", "leased", "delayed", "blocked", "failed"))
        yield shown, *counts, format_duration(row["oldest_age_s"])
    if len(ordered) > QUEUES_SHOWN:
        rest = [row for _, row in ordered[QUEUES_SHOWN:]]
        sums = (sum(row[column] for row in rest) for column in ("ready", "leased", "delayed", "blocked", "failed"))
        ages = [row["oldest_age_s"] for row in rest if row["oldest_age_s"] is not None]
        yield f"{len(rest)} more types", *sums, format_duration(max(ages, default=None))
    if not ordered:
        yield "no work", *([None] * 6)


def _demands(demands: Sequence[Answer]) -> Iterator[str]:
    for demand in demands[:DEMANDS_SHOWN]:
        words = ["/".join(part for part in (demand["work_type"], demand["config"]) if part)]
        words += _requirement_words(demand["requirements"])
        words += ["on", demand["target_node"]] if demand["target_node"] else []
        line = f"waiting: {demand['count']} × {' '.join(words)}: {readable(demand['detail'])}"
        yield _shortened(line, "ringraft work why ID")
    if len(demands) > DEMANDS_SHOWN:
        yield f"waiting: {plural(len(demands) - DEMANDS_SHOWN, 'more kind')} of item; see ringraft work why ID"


def _requirement_words(requirements: Answer) -> Iterator[str]:
    for name, value in requirements.items():
        if name == "code":  # Implied by the work type, and not something that the user asked for.
            continue
        if name != "gpu" or not isinstance(value, dict):
            yield f"{name}={value}"
            continue
        count = f"{value['count']}×" if value.get("count", 1) != 1 else ""
        yield f"gpu={count}{'|'.join(value.get('names') or ()) or 'any'}"
        if value.get("min_vram_gb"):
            yield f"vram>={value['min_vram_gb']}GB"


def names(found: Sequence[str], shown: int = NAMES_SHOWN) -> str:
    """Join the first ``shown`` names and count the rest: ``a, b, c and 4 more``."""
    text = ", ".join(found[:shown])
    return f"{text} and {len(found) - shown} more" if len(found) > shown else text


def _event(event: Answer) -> tuple[Any, ...]:
    about = "  ".join(f"{name}={value}" for name, value in event["data"].items() if value is not None)
    return ago(event["at"]), event["type"], about
