"""The one screen of ``ringraft status``: what was asked, laid out in 80 columns."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import Any

from rich.console import Group, RenderableType
from rich.text import Text

from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.output import ago, clip, format_duration, plural
from ringraft.cli.support.tables import Table

WIDTH = 80
EVENTS_SHOWN = 5
QUEUES_SHOWN = 8
DEMANDS_SHOWN = 3
NAMES_SHOWN = 3
"""Of nodes and GPUs in one cell; the others are counted."""

WORKER_STATES = ("alive", "suspect", "dead", "left")
STYLES = {"ok": "bold green", "degraded": "bold yellow"}
"""Of the health word; anything else is red."""

Answer = Mapping[str, Any]


def verdict(seen: Answer) -> ExitCode:
    """0 with a leader and a quorum, else 5."""
    cluster = seen["status"]
    return ExitCode.OK if cluster["leader_id"] and cluster["has_quorum"] else ExitCode.UNHEALTHY


def health(seen: Answer) -> tuple[str, str]:
    """One word and why."""
    cluster, work = seen["status"], seen["work"]
    votes, needed = len(cluster["voters"]), cluster["quorum_size"]
    if not cluster["has_quorum"]:
        return "no quorum", f"{cluster['voters_alive']} of {votes} voters answer, {needed} are needed; no write works"
    if not cluster["leader_id"]:
        return "no leader", "an election is under way; writes wait"
    down = [voter["node_id"] for voter in cluster["voters"] if not voter.get("alive", True)]
    if down:
        left = len(cluster["voters"]) - len(down) - needed
        bear = f"{plural(left, 'more loss')} can be borne" if left else "the next loss stops writes"
        return "degraded", f"{names(down)} does not answer; writes work, {bear}"
    if work["backpressure"]["active"]:
        return "degraded", f"the queue is full: {work['total_items']} of {work['backpressure']['items_max']} items"
    ill = [name for name, loop in cluster["background_loops"].items() if loop.get("fault")]
    if ill:
        return "degraded", f"{names(ill)} fails on {cluster['node_id']}; see its log"
    return "ok", f"{plural(votes, 'voter')}, {plural(cluster['alive_peers'], 'node')} alive"


def view(seen: Answer) -> RenderableType:
    """The screen, no line longer than ``WIDTH``."""
    cluster, work = seen["status"], seen["work"]
    word, why = health(seen)
    head = Text(word, STYLES.get(word, "bold red"))
    head.append(f": {clip(why, WIDTH - len(word) - 2)}", "")
    parts: list[RenderableType] = [
        head,
        f"{clip(cluster['cluster_id'] or 'no cluster', 18)}  leader {clip(cluster['leader_id'] or 'none', 10)}  "
        f"term {cluster['term']}  {cluster['mode']['consensus']}  seen from {clip(cluster['node_id'], 10)}",
        "",
        Table(("VOTER", "ROLE", "TERM#", "APPLIED#", "BEHIND#", "SYNC P99#", "SEEN#", "VERSION"), voters(seen)),
    ]
    if workers := list(workers_by_state(seen)):
        parts += ["", Table(("WORKERS", "NODES#", "LEASES#", "GPUS", "WHO"), workers), *gpus(seen)]
    parts += ["", Table(("QUEUE", "READY#", "LEASED#", "DELAYED#", "BLOCKED#", "FAILED#", "OLDEST#"), queues(work))]
    parts += list(_demands(work.get("demands") or ()))
    if seen["events"]:
        newest = list(seen["events"])[: -EVENTS_SHOWN - 1 : -1]
        parts += ["", Table(("WHEN#", "EVENT", "ABOUT"), map(_event, newest))]
    return Group(*parts)


def voters(seen: Answer) -> Iterator[tuple[Any, ...]]:
    """A row each: as it says itself where it answered, else as the others see it."""
    cluster = seen["status"]
    for row in cluster["voters"]:
        own = seen["voters"].get(row["node_id"], {})
        name, contact = clip(row["node_id"], 16), format_duration(row["last_contact_s"])
        if not row.get("alive", True):
            yield name, "down", None, None, None, None, contact, None
            continue
        role = "leader" if row["node_id"] == cluster["leader_id"] else row["role"]
        sync = own.get("sync_p99_ms")
        shown = None if sync is None else f"{sync:.1f} ms"
        yield name, role, own.get("term"), row["applied_index"], row["behind"], shown, contact, own.get("version")


def workers_by_state(seen: Answer) -> Iterator[tuple[Any, ...]]:
    """A row for each state that occurs: how many nodes, leases and GPUs, and who is not alive."""
    leases = seen["work"]["leases_by_node"]
    of_state: dict[str, list[Answer]] = {}
    for peer in seen["peers"]:
        if "worker" in peer["roles"]:
            of_state.setdefault(peer["state"], []).append(peer)
    for state in (name for name in WORKER_STATES if name in of_state):
        peers = of_state[state]
        gpus = Counter(str(gpu["name"]) for peer in peers for gpu in peer.get("gpus") or ())
        shown = clip(names([f"{count}×{name}" for name, count in gpus.most_common()], 2), 24) if gpus else None
        who = names([clip(peer["node_id"], 10) for peer in peers])
        yield state, len(peers), sum(leases.get(peer["node_id"], 0) for peer in peers), shown, clip(who, 26)


def gpus(seen: Answer) -> Iterator[str]:
    """Load, heat and errors of the GPUs that answer, in one line; none where no driver says any of it."""
    found = [(gpu, peer["node_id"]) for peer in seen["peers"] if peer["state"] == "alive" for gpu in _said(peer)]

    def known(name: str) -> list[tuple[int, str]]:
        return [(gpu[name], node_id) for gpu, node_id in found if gpu.get(name) is not None]

    told = []
    if loads := known("percent"):
        told.append(f"{sum(load for load, _ in loads) / len(loads):.0f} % busy")
    if heats := known("celsius"):
        heat, node_id = max(heats)
        told.append(f"hottest {heat} °C on {clip(node_id, 16)}")
    if ill := sorted({node_id for errors, node_id in known("errors") if errors}):
        told.append(f"memory errors on {names([clip(node_id, 10) for node_id in ill])}: reset")
    if told:
        yield clip(f"GPUs: {', '.join(told)}", WIDTH)


def _said(peer: Answer) -> list[Answer]:
    """What a node says of each of its GPUs; an older one names them only."""
    return [gpu for gpu in peer.get("gpus") or () if isinstance(gpu, dict)]


def queues(work: Answer) -> Iterator[tuple[Any, ...]]:
    """A row for each type that has live work, those with the most first."""
    paused = set(work["paused_types"])

    def live(row: Mapping[str, int]) -> int:
        return row["ready"] + row["leased"] + row["delayed"] + row["blocked"]

    ordered = sorted(work["queues"].items(), key=lambda one: (-live(one[1]), one[0]))
    for name, row in islice(ordered, QUEUES_SHOWN):
        shown = clip(name, 12) + (" (paused)" if name in paused else "")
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
        words += _wanted(demand["requirements"])
        words += ["on", demand["target_node"]] if demand["target_node"] else []
        yield clip(f"unmet: {demand['count']} of {' '.join(words)}: {demand['detail']}", WIDTH)
    if len(demands) > DEMANDS_SHOWN:
        yield f"unmet: {len(demands) - DEMANDS_SHOWN} more shapes; ringraft work why ID says more of one"


def _wanted(requirements: Answer) -> Iterator[str]:
    for name, value in requirements.items():
        if name != "gpu" or not isinstance(value, dict):
            yield f"{name}={value}"
            continue
        count = f"{value['count']}×" if value.get("count", 1) != 1 else ""
        yield f"gpu={count}{'|'.join(value.get('names') or ()) or 'any'}"
        if value.get("min_vram_gb"):
            yield f"vram>={value['min_vram_gb']}GB"


def names(found: Sequence[str], shown: int = NAMES_SHOWN) -> str:
    """``a, b, c and 4 more``."""
    told = ", ".join(found[:shown])
    return f"{told} and {len(found) - shown} more" if len(found) > shown else told


def _event(event: Answer) -> tuple[Any, ...]:
    about = "  ".join(f"{name}={value}" for name, value in event["data"].items() if value is not None)
    return ago(event["at"]), clip(event["type"], 22), clip(about, 40)
