"""The route of the leader's list of problems, and the sources that fill the list."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from typing import Final

import aiohttp

from ringraft.api.cluster.health import checks
from ringraft.api.server.peer_call import ask_voter
from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.api.server.service import Service
from ringraft.api.server.visibility.gate import problems_for
from ringraft.archive.store import ArchiveBusy
from ringraft.auth import problems as errors
from ringraft.auth.principals import Role
from ringraft.auth.sealing import secrets_cipher
from ringraft.base.clock import STEADY
from ringraft.duties.copying.peers import PeerError
from ringraft.membership.machines import Machine, machines
from ringraft.problems import files, nodes, work
from ringraft.problems.gpu_load import SelfPlayLoads
from ringraft.problems.lineage import of_lineages
from ringraft.problems.matches import of_gates, of_results
from ringraft.problems.outliers import of_outliers
from ringraft.problems.pools import of_pools
from ringraft.problems.problem import Problem, some_of_each_kind
from ringraft.problems.receivers import failing_receivers
from ringraft.problems.secrets import suspended_tokens, unreadable_secrets
from ringraft.problems.short_lives import of_short_lives
from ringraft.problems.strength import of_ratings, of_strength, still_open
from ringraft.problems.training import of_leagues, of_training
from ringraft.requests.cluster import ProblemsQuery
from ringraft.responses.cluster import Health, Problems
from ringraft.state.tables import Tables
from ringraft.training.history.lines import VerdictCache
from ringraft.training.history.loops import is_in_lockstep, run_or_id

LISTED_MAX: Final = 200


def of_loops(service: Service, tables: Tables) -> Iterator[Problem]:
    yield from work.full_queue(tables)
    yield from work.failed_loops(tables, service.wall_ms())
    yield from work.stuck_loops(tables, service.node.settings.notify)
    yield from work.stalled_loops(tables, service.node.settings.notify, service.wall_ms())


def of_work(service: Service, tables: Tables) -> Iterator[Problem]:
    yield from work.hung_items(tables, service.node.replica.log_now_ms())
    plan = service.node.replica.scheduling_view()
    yield from work.long_reservations(plan)
    yield from work.stuck_programs(plan)
    yield from work.waiting_loops(plan)
    yield from work.small_quotas(tables)
    yield from work.quarantines(tables)
    yield from work.restarting_items(tables)
    yield from work.paused_campaigns(tables)
    yield from work.work_without_workers(tables)
    yield from work.paused_types(tables)


def of_nodes(service: Service, tables: Tables) -> Iterator[Problem]:
    machines = [Machine(one, None, 0) for _, one in sorted(service.node.membership.members().items())]
    unlinked = {one.node_id for one in service.status().voters if not one.connected} - {service.node_id}
    failed = service.overload.failed_checks()
    for name, detail in failed.items():
        yield from nodes.overload(service.node_id, name, detail)
    # An overloaded leader may itself be why a link is down, so then only the failure detector counts.
    yield from nodes.voters_down(tables, machines, () if "load" in failed else unlinked, service.node.settings.notify)
    yield from nodes.stepped_clock(service.node_id, STEADY.ignored_s())
    faults = (
        *nodes.unhealthy_workers(machines),
        *nodes.withdrawn_gpus(machines),
        *nodes.full_disks(machines),
        *nodes.workers_out_of_service(tables, machines),
    )
    yield from nodes.once_per_pool(tables, faults, service.node.settings.notify)
    yield from nodes.workers_down(tables, machines)
    yield from nodes.unenforced_limits(machines)
    yield from nodes.unsupported_workers(tables)
    yield from nodes.late_workers(tables, machines)
    yield from nodes.drained_nodes(tables, machines)
    yield from nodes.distrusted_nodes(tables, machines)


def of_files(service: Service, tables: Tables) -> Iterator[Problem]:
    replicator = service.node.replicator
    assert replicator is not None
    status, missing = replicator.status(), replicator.missing
    needed_as = [one.by for one in missing.references[: files.NAMES_SHOWN + 1]]
    yield from files.missing_files(len(missing.files), needed_as, missing.down)
    yield from files.filling_disks(tables, status)
    evicted = replicator.evicted
    yield from files.evicted_files(
        sorted(evicted.runs), evicted.files, evicted.disk_bytes, evicted.voter, evicted.wall_ms, service.wall_ms()
    )
    yield from files.too_many_files(status, replicator.untracked)
    yield from files.waiting_items(tables)
    yield from nodes.once_per_pool(tables, files.short_disks(tables, status), service.node.settings.notify)
    yield from files.replication(status)
    yield from files.shared_folder(tables, status, service.node.settings.data.store_adopts)
    yield from files.older_games(tables, replicator.volume_fault)
    yield from files.stalled_deletions(tables, replicator.release_fault, service.wall_ms())


def include_sources(service: Service) -> None:
    """Give a voter's list the sources that read its memory. Among problems of one severity, their order is kept."""
    node, pools = service.node, service.node.pools
    assert pools is not None
    service.problems.include(
        nodes=lambda tables: of_nodes(service, tables),
        files=lambda tables: of_files(service, tables),
        pools=lambda tables: of_pools(tables, pools.problems_and_waits(), node.settings.notify),
        training=of_training,
        strength=of_strength,
        gates=of_gates,
        leagues=of_leagues,
        short_lives=of_short_lives,
        lineages=of_lineages,
        outliers=lambda tables: of_outliers(tables, node.results.recent.suspects if node.results else ()),
        loops=lambda tables: of_loops(service, tables),
        work=lambda tables: of_work(service, tables),
        receivers=failing_receivers,
        tokens=suspended_tokens,
        secrets=lambda tables: unreadable_secrets(tables, secrets_cipher(node.settings.auth.keys())),
    )


async def of_gpus(service: Service, loads: SelfPlayLoads) -> list[Problem]:
    """Reading the reports of 8,000 GPUs takes 40 ms, so a thread does it."""
    members, settings = list(service.node.membership.members().values()), service.node.settings.notify
    tables = service.node.replica.machine.tables
    loop_items = set[str]().union(*tables.indexes.loop_leases.values())
    lockstep = min((run_or_id(tables, loop) for loop in tables.loops.values() if is_in_lockstep(loop)), default="")
    reserved = {name: one.item for one in tables.logged_reservations for name in one.workers}

    def read() -> tuple[list[Machine], list[Problem]]:
        found = machines(members, {})
        return found, [
            *nodes.unused_gpus(found, settings, loop_items),
            *nodes.idle_gpus(found, settings, lockstep, reserved),
        ]

    reported, problems = await asyncio.to_thread(read)
    tables = service.node.replica.machine.tables
    loads.sample(tables, reported, settings)
    return [*problems, *loads.problems(tables)]


async def of_voters(service: Service) -> list[Problem]:
    """The failed checks of each voter's ``/health``."""

    async def ask(node_id: str) -> list[tuple[str, bool, str]]:
        if node_id == service.node_id:
            return checks(service)
        try:
            health: Health = await ask_voter(service, node_id, "/health", {})
        except (PeerError, TimeoutError, aiohttp.ClientError, OSError):
            return []
        return [(check["name"], check["ok"], check["detail"]) for check in health["checks"]]

    names = sorted(service.node.voter_addresses())
    answers = zip(names, await asyncio.gather(*map(ask, names)), strict=True)
    failed = [(node_id, name, detail) for node_id, found in answers for name, is_ok, detail in found if not is_ok]
    overloads = [one for check in failed if check[0] != service.node_id for one in nodes.overload(*check)]
    return overloads + [one for check in failed for one in nodes.failed_check(*check)]


def verdict_check(service: Service) -> Callable[[], Awaitable[None]]:
    """The body of the background loop that lists the trainings which have stopped improving, or cannot be rated."""
    node, results = service.node, service.node.results
    assert results is not None
    verdicts = VerdictCache(node.archive, results)
    refresh = service.problems.polled(lambda: of_ratings(node.replica.machine.tables, verdicts), still_open)
    refresh_matches = service.problems.polled(lambda: of_results(node.replica.machine.tables, verdicts, results))

    async def check() -> None:
        # The ratings go on being computed, and the last answer stands until the next check.
        with suppress(ArchiveBusy, TimeoutError):
            await refresh()
            await refresh_matches()

    return check


async def listed(call: Call) -> Problems:
    """Return what is wrong in the cluster."""
    if not call.service.leads():
        raise errors.Problem("conflict", "only the leader knows the problems; retry without consistency=stale")
    found = problems_for(call, call.query_as(ProblemsQuery).subject)
    items = some_of_each_kind(found, [one.kind for one in found], LISTED_MAX)
    return {"items": [one.view() for one in items], "total": len(found)}


def routes() -> list[Route]:
    return [
        Route("GET", "/problems", listed, (Role.READER,), "List what is wrong in the cluster", "health",
              query=ProblemsQuery.schema(),
              answers=[Answer(200, f"The worst come first. Of more than {LISTED_MAX}, each kind keeps its first ones; "
                                   "`total` counts all.", Problems)],
              problems=("conflict",), consistency=Consistency.LEADER,
              doc="`subject` is empty for the whole cluster. `since` comes from the state if that has a time, and else "
                  "is when this leader first saw the problem. `page` follows `#/` in the dashboard's address. Later "
                  "releases add kinds."),
    ]  # fmt: skip
