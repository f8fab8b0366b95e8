"""Routes of pools, which rent machines while work waits for them."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import asdict
from typing import Any, NamedTuple, cast

import aiohttp

from ringraft.api.server.leader import commit
from ringraft.api.server.peer_call import ask_voter
from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.api.server.verbs import Verb
from ringraft.auth.principals import Role
from ringraft.auth.problems import Problem, problem_from_faults
from ringraft.base.schema import ID, Checker, Fault, Field, Object
from ringraft.duties.copying.peers import PeerError
from ringraft.duties.pools import Pools
from ringraft.gpu_models import is_other_vendor
from ringraft.machines.providers import KUBERNETES, PAID
from ringraft.pools import accounts, document, growth, start, status
from ringraft.pools.document import POOL, micros, order_of, pool_of
from ringraft.pools.images import index_warnings
from ringraft.pools.providers.base import Cause, Provider, ProviderError, Search
from ringraft.pools.providers.spec import FIELDS, PLACE
from ringraft.release.archives import python_version
from ringraft.requests.cluster import PoolRemovalQuery
from ringraft.responses.parts import Items, Page
from ringraft.responses.pools import Offer, Offers, Pool, PoolAccess, PoolChanged, PoolSet
from ringraft.state.commands import ControlPool, SetPool
from ringraft.state.records import PAUSED, PoolOrder, PoolRecord

OFFERS_SHOWN = 20
ACCESS_S = 3.5
"""The time for one voter's check. It fits the time that a voter waits for another."""
NAMED = {"name": Field(ID, "The pool's name.")}
SET = Verb("pools", Role.ADMIN, True, False, Checker(POOL))
CONTROL = {
    action: Verb(f"pools/{action}", Role.ADMIN, True, False, Checker(Object(NAMED)))
    for action in ("pause", "resume", "remove", "forget")
}


class _Access(NamedTuple):
    fault: str | None
    account: str | None = None


def _duty(call: Call) -> Pools:
    pools = call.node.pools
    assert pools is not None, "a node without a log forwards these routes"
    return pools


def _order(call: Call) -> PoolOrder:
    """The pool in the request's body. Raises Problem."""
    if faults := list(document.faults(call.body)):
        raise problem_from_faults(faults)
    order, duty = order_of(call.body), _duty(call)
    pool = pool_of(order)
    if pool.setting("allow_code") and call.service.credentials.is_open:
        fault = "is true, and a worker refuses that in a cluster without a secret; set auth.secret_file on the voters"
        raise problem_from_faults([Fault("/worker/allow_code", fault)])
    if fault := start.length_fault(pool, duty.join_target(), duty.provider_of(pool.spec).end_command):
        raise problem_from_faults([Fault("/worker", fault)])
    return order


async def add(call: Call) -> PoolSet:
    """Add or change a pool."""
    op = SetPool(call.body["name"], _order(call), call.principal.name)
    done: PoolSet = await commit(call, call.command(SET, op), SET)
    warnings = list(document.warnings(call.body))
    record = call.node.replica.machine.tables.pools.get(op.name)
    if record is not None and record.state == PAUSED:
        warnings.append(f"the pool is still paused; run ringraft pool resume {op.name}")
    if record is not None:
        warnings += [f"{one.detail}; {one.fix}" for one in status.outdated(call.node.replica.machine.tables, record)]
    return {**done, "warnings": warnings}


async def control(call: Call) -> PoolChanged:
    """Pause, resume or remove a pool."""
    assert call.route is not None
    if call.route.method == "POST":
        action = call.route.path.rpartition("/")[2]
    else:
        action = "forget" if call.query_as(PoolRemovalQuery).force else "remove"
    call.body, verb = {"name": call.params["name"]}, CONTROL[action]
    command = call.command(verb, ControlPool(call.params["name"].lower(), action, call.principal.name))
    return cast(PoolChanged, await commit(call, command, verb))


async def offers(call: Call) -> Offers:
    """Ask the provider what a pool would rent."""
    order, duty = _order(call), _duty(call)
    pool, limit = pool_of(order), order.price_max_micros
    try:
        async with asyncio.timeout(0.9 * call.left_s()):
            provider = duty.provider_of(pool.spec)
            usable = await provider.offers(Search(OFFERS_SHOWN))
    except ProviderError as error:
        raise Problem("conflict", duty.text_of(error)) from None
    except TimeoutError:
        raise Problem("conflict", f"{order.site} did not answer in time; try again with a longer timeout") from None
    warnings = [*document.warnings(call.body), *await _obstacles(call, order, provider)]
    usable = [one for one in usable if one.host not in pool.avoid_hosts]
    cheap = [one for one in usable if limit is None or micros(one.price_per_hour) <= limit]
    why = None
    if not cheap:
        why = growth.too_expensive(pool.spec.price_max_per_hour or 0, usable[0]) if usable else growth.no_offer(pool)
    rows = [asdict(one) | {"is_within_limit": index < len(cheap)} for index, one in enumerate(usable[:OFFERS_SHOWN])]
    return {
        "items": cast(list[Offer], rows),
        "within_limit": len(cheap),
        "no_offer": status.obstacle_view(why),
        "warnings": warnings,
    }


async def _obstacles(call: Call, order: PoolOrder, provider: Provider) -> list[str]:
    """What would keep a pool from working, as far as that can be known without renting."""
    pool = pool_of(order)
    obstacles = [why] if (why := _duty(call).unreachable(pool.spec.provider)) else []
    if pool.spec.provider in PAID and not pool.spec.cuda and not is_other_vendor(pool.spec.gpu):
        obstacles.append("the image's name has no CUDA version, so a host's driver may be too old for it; set cuda")
    if pool.spec.provider == KUBERNETES:
        obstacles += index_warnings(pool.spec.image, python_version())
    with suppress(TimeoutError):
        async with asyncio.timeout(0.9 * call.left_s()):
            accesses = await _accesses(call, order)
            obstacles += [f"on voter {name}: {one.fault}" for name, one in accesses.items() if one.fault]
            with suppress(ProviderError):
                obstacles += status.credit_warnings(order, await provider.credit())
            return obstacles
    return [*obstacles, "the time ran out before every voter's access and the credit were checked; try again"]


async def access(call: Call) -> Items[PoolAccess]:
    """Check that voters can use a pool's provider. Any of them may be the leader tomorrow."""
    if "provider" in call.query:
        provider, place = call.query["provider"], {name: call.query[name] for name in PLACE if name in call.query}
        order = order_of({"name": call.params["name"], "provider": provider, "machines_max": 0, provider: place})
    else:
        order = _find(call).order
    found = await _accesses(call, order)
    return {"items": [{"node_id": name, "fault": one.fault, "account": one.account} for name, one in found.items()]}


async def _accesses(call: Call, order: PoolOrder) -> dict[str, _Access]:
    own = call.service.node_id
    others = [name for name in call.node.voter_addresses() if name != own and call.principal.role is not Role.PEER]
    checks = [_own_access(call, order), *(_access_of(call, name, order) for name in others)]
    accesses = dict(sorted(zip([own, *others], await asyncio.gather(*checks), strict=True)))
    # A voter with a fault may be the one with the wrong account.
    first = next((name for name, one in accesses.items() if one.account and not one.fault), "")
    for name, one in accesses.items():
        if one.account and not one.fault and one.account != accesses[first].account:
            fault = (
                f"it reaches another account than voter {first}, and as leader could not give back that one's machines"
            )
            accesses[name] = one._replace(fault=f"{fault}; give all voters the same access to {order.site}")
    return accesses


async def _own_access(call: Call, order: PoolOrder) -> _Access:
    try:
        async with asyncio.timeout(ACCESS_S):
            listing = await _duty(call).listing(order)
    except ProviderError as error:
        # The voters ask at the same moment, and a rate limit is only applied to a key that was accepted.
        return _Access(None if error.cause is Cause.RATE_LIMIT else str(error))
    except TimeoutError:
        return _Access(f"{order.site} did not answer within {ACCESS_S:g} s")
    provider, count = pool_of(order).spec.provider, _duty(call).uncovered(order, listing)
    fault = f"{accounts.doubt(provider, count)}; {accounts.way_out(provider)}" if count else None
    return _Access(fault, accounts.user_of(listing.account))


async def _access_of(call: Call, node_id: str, order: PoolOrder) -> _Access:
    pool = pool_of(order)
    query = {"provider": pool.spec.provider} | pool.spec.place
    try:
        answer: Items[PoolAccess] = await ask_voter(call.service, node_id, f"/pools/{pool.name}/access", query)
    except (PeerError, TimeoutError, aiohttp.ClientError, OSError):
        return _Access("it did not answer, so it was not checked")
    [row] = answer["items"]
    return _Access(row["fault"], row["account"])


def _find(call: Call) -> PoolRecord:
    record: PoolRecord | None = call.node.replica.machine.tables.pools.get(call.params["name"].lower())
    if record is None:
        raise Problem("not_found", f"there is no pool {call.params['name']}; `ringraft pool list` shows the pools")
    return record


def _view(call: Call, record: PoolRecord, problems: list[status.PoolProblem]) -> Pool:
    tables, duty, now_ms = call.node.replica.machine.tables, _duty(call), call.node.clock.wall_ms()
    return status.pool_view(
        tables, record, duty.verdict(record), duty.notes(record), problems, now_ms, duty.booted(record)
    )


async def pools(call: Call) -> Page[Pool]:
    """Return all pools, sorted by name."""
    problems = _duty(call).problems()
    records = sorted(call.node.replica.machine.tables.pools.items())
    return {"items": [_view(call, record, problems) for _, record in records], "next_cursor": None}


async def pool(call: Call) -> Pool:
    return _view(call, _find(call), _duty(call).problems())


BODY_EXAMPLE = {
    "name": "cheap", "provider": "vast", "gpu": "RTX 4090", "machines_max": 20, "price_max_per_hour": 0.45,
    "budget": 500, "image": "pytorch/pytorch:2.8.0-cuda12.8-cudnn9-runtime",
}  # fmt: skip


def routes() -> list[Route]:
    keyed = ("idempotency_mismatch", "conflict", "upgrading")

    def controlled(method: str, path: str, summary: str, doc: str, **more: Any) -> Route:
        answer = Answer(200, "The change was applied.", PoolChanged)
        return Route(method, path, control, (Role.ADMIN,), summary, "nodes", answers=[answer], path_fields=NAMED,
                     problems=("not_found", *keyed), writes=True, doc=doc, **more)  # fmt: skip

    return [
        Route("POST", "/pools", add, (Role.ADMIN,), "Add or change a pool", "nodes",
              answers=[Answer(200, "The pool is in the log.", PoolSet)],
              problems=keyed, body=POOL, body_example=BODY_EXAMPLE, writes=True,
              doc="The body is the content of a pool.yaml. Machines that exist keep their image and settings."),
        Route("POST", "/pools/offers", offers, (Role.ADMIN,), "Show what a pool would rent", "nodes",
              answers=[Answer(200, f"The {OFFERS_SHOWN} cheapest offers.", Offers)],
              problems=("conflict",), body=POOL, body_example=BODY_EXAMPLE, consistency=Consistency.LEADER,
              doc="Nothing is rented. `warnings` has what else would keep the pool from working. "
                  "The answer is `conflict` if the provider cannot be asked."),
        Route("GET", "/pools", pools, (Role.READER,), "List pools", "nodes",
              answers=[Answer(200, "Sorted by name.", Page[Pool])], consistency=Consistency.LEADER),
        Route("GET", "/pools/{name}", pool, (Role.READER,), "Get a pool", "nodes",
              answers=[Answer(200, "The pool. Money is in dollars.", Pool)], problems=("not_found",),
              path_fields=NAMED, consistency=Consistency.LEADER),
        Route("GET", "/pools/{name}/access", access, (Role.ADMIN, Role.PEER), "Check each voter's access to a provider",
              "nodes", answers=[Answer(200, "`fault` is null if the voter could list the pool's machines. `account` "
                                            "is a hash of its user at the provider, if the provider names one.",
                                       Items[PoolAccess])],
              problems=("not_found",), path_fields=NAMED, consistency=Consistency.LINEARIZABLE,
              query=Object({"provider": Field(FIELDS["provider"].type,
                                              "Check this provider, for a pool that is not added."), **PLACE})),
        controlled("POST", "/pools/{name}/pause", "Pause a pool",
                   "It rents no more machines. Those that it has go on until they are idle."),
        controlled("POST", "/pools/{name}/resume", "Resume a pool", "Its failures are forgotten."),
        controlled("DELETE", "/pools/{name}", "Remove a pool",
                   "Its machines are drained and given back. It stays until the provider has confirmed each deletion.",
                   query=PoolRemovalQuery.schema()),
    ]  # fmt: skip
