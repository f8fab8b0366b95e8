"""Vast.ai: a market on which each offer is a part of one host at that host's price."""

from __future__ import annotations

import asyncio
import json
import re
import shlex
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Annotated, Any, Final

import msgspec

from ringraft.base.schema import nearest
from ringraft.pools.providers import rest
from ringraft.pools.providers.base import (
    CALL_TIMEOUT_S,
    Account,
    Blame,
    Cause,
    Machine,
    MachineOffer,
    Made,
    NotMade,
    Outcome,
    Pace,
    Phase,
    ProviderError,
    Search,
    Start,
    fingerprint,
    quoted,
)
from ringraft.pools.providers.spec import DOWNLOAD_MBIT_PER_S_MIN, RELIABILITY_MIN, TRAFFIC_PRICE_MAX_PER_GB, Spec
from ringraft.state.gpu_names import REPORTED_SHARE_MIN, is_named, parse_gpu_name

COMMAND_CHARS_MAX: Final = 4048
PACE: Final = Pace(create_s=4.5, delete_s=3.1, search_s_max=600, rows_per_day=10_000)
"""An account may search 20,000 rows a day. The rest is left to its owner, and to a new leader."""
DEAR_ROWS: Final = 2
"""Enough to name the lowest price, when no offer is within the limit."""
PAGE_SIZE: Final = 25
PAGE_INTERVAL_S = 1.0
"""The rate limit of the list."""
PAGE_TRIES: Final = 3
"""Another pool, or a person, may have asked for the list within the interval."""
DURATION_MIN_S: Final = 86400
"""A host ends a rental on the date that its offer names."""
BID_FACTOR: Final = 1.2
"""A bid is this multiple of the lowest one that wins now."""
MB_PER_GB: Final = 1024
USER_TIMEOUT_S: Final = 3.0
USERS_MAX: Final = 16
STOPPED: Final = {
    "exited": "its container has exited",
    "stopped": "it was stopped: outbid, out of credit or by hand",
}
SILENT: Final = {"offline": "its host is offline", "unknown": "Vast.ai has had no recent heartbeat from its host"}
WRONG_IMAGE: Final = re.compile(r"manifest unknown|manifest for \S+ not found|pull access denied|invalid reference")
BROKEN_HOST: Final = re.compile(r"OCI runtime \w+ failed|Error response from daemon|no space left on device")
"""A container that cannot start keeps the status of one that is loading. Only Docker's text tells."""
TAKEN: Final = re.compile(r"no_such_ask|GPU conflict")
"""The search goes on listing offers that are rented."""

Price = Annotated[float, msgspec.Meta(ge=0)]

_users: dict[tuple[str, str], Account] = {}
"""The user of a key, by endpoint and the key's fingerprint. That never changes."""


class _User(msgspec.Struct):
    id: int


class _Funds(msgspec.Struct):
    credit: float | None = None
    """Vast.ai's own client reads it, but its reference does not promise it."""
    balance: float | None = None


class _SearchResult(msgspec.Struct):
    id: int
    machine_id: int
    gpu_name: str
    num_gpus: int
    gpu_ram: float
    dph_total: Price
    dph_base: Price = 0
    min_bid: Price = 0
    storage_cost: Price = 0
    """Dollars for a GB and a month."""
    inet_down_cost: Price | None = None
    inet_up_cost: Price | None = None
    """Dollars for a GB that the machine downloads or uploads."""
    cpu_cores_effective: float | None = None
    cpu_ram: float | None = None
    geolocation: str | None = None


class _SearchResults(msgspec.Struct):
    offers: list[msgspec.Raw]


class _Names(msgspec.Struct):
    gpu_names: list[str]


class _Created(msgspec.Struct):
    new_contract: int


class _Deleted(msgspec.Struct):
    success: bool


class _Instance(msgspec.Struct):
    id: int
    label: str | None
    actual_status: str | None = None
    intended_status: str | None = None
    status_msg: str | None = None
    machine_id: int | None = None
    dph_total: float | None = None


class _Page(msgspec.Struct):
    instances: list[_Instance]
    next_token: str | None = None
    total_instances: int = 0
    success: bool = True


@dataclass(frozen=True, slots=True)
class Vast:
    """A pool's access to Vast.ai."""

    spec: Spec
    api: rest.Api
    pace: Pace = PACE

    @property
    def end_command(self) -> str:
        url = shlex.quote(f"{self.api.endpoint}/api/v0/instances/") + "$CONTAINER_ID/"
        return rest.end_command("CONTAINER_API_KEY", ("DELETE", url, "{}"))

    async def identified(self) -> tuple[Vast, Account]:
        """A key that may not read its user is known by its own fingerprint alone."""
        api, key = await self.api.pinned()
        if (api.endpoint, key) not in _users:
            if len(_users) >= USERS_MAX:
                _users.clear()
            with suppress(ProviderError, TimeoutError):
                async with asyncio.timeout(USER_TIMEOUT_S):
                    answer = await api.send("GET", "/api/v0/users/current/")
                is_refused = answer.status in (401, 403, 404)
                _users[api.endpoint, key] = () if is_refused else (fingerprint("vast", api.decoded(answer, _User).id),)
        return replace(self, api=api), (key, *_users.get((api.endpoint, key), ()))

    async def billed(self) -> Collection[str]:
        return ()

    async def credit(self) -> float | None:
        funds = self.api.decoded(await self.api.send("GET", "/api/v0/users/current/"), _Funds)
        return None if funds.credit is None else funds.credit + (funds.balance or 0)

    async def offers(self, search: Search) -> list[MachineOffer]:
        names = await self._gpu_names()
        found = await self._offers(names, search)
        if found or not search.is_within_limit:
            return found
        return await self._offers(names, Search(DEAR_ROWS, avoided_hosts=search.avoided_hosts))

    async def _offers(self, names: list[str], search: Search) -> list[MachineOffer]:
        answer = await self.api.send("POST", "/api/v0/bundles/", body=self._query(names, search))
        offers = []
        for raw in self.api.decoded(answer, _SearchResults).offers:
            try:
                one = msgspec.json.decode(raw, type=_SearchResult)
            except (msgspec.MsgspecError, UnicodeDecodeError):
                continue  # One host's odd offer must not hide the others.
            if one.num_gpus == self.spec.gpu_count and is_named(self.spec.gpu, one.gpu_name, _vram_gb(one)):
                offers.append(self._offer(one))
        return sorted(offers, key=lambda offer: offer.price_per_hour)

    async def create(self, offer: MachineOffer, label: str, start: Start) -> Outcome:
        if refusal := rest.above_limit(self.spec, offer):
            return refusal
        if len(start.command) > COMMAND_CHARS_MAX:
            message = f"the start command has {len(start.command)} characters, and Vast.ai takes {COMMAND_CHARS_MAX}"
            return NotMade(ProviderError(Cause.REQUEST, f"{message}; shorten worker in pool.yaml"))
        body = {
            "image": self.spec.image,
            "label": label,
            "disk": self.spec.disk_gb,
            # This type replaces the image's entrypoint, and opens no port on the host.
            "runtype": "ssh_proxy",
            "onstart": start.command,
            # Otherwise an offer that was just taken gives a stopped machine.
            "cancel_unavail": True,
            **({} if offer.bid_per_hour is None else {"price": offer.bid_per_hour}),
        }
        try:
            answer = await self.api.send("PUT", f"/api/v0/asks/{int(offer.id)}/", body=body, secrets=start.secrets)
        except ProviderError as error:
            return rest.failed_create(error)
        try:
            # A bid that loses has no success, but it has a machine.
            return Made(str(msgspec.json.decode(answer.body, type=_Created).new_contract), offer.price_per_hour)
        except (msgspec.MsgspecError, UnicodeDecodeError):
            failure = self.api.failure(answer)
        if failure.cause is Cause.REQUEST and (answer.status in (404, 410) or TAKEN.search(answer.said)):
            failure = ProviderError(Cause.OFFER_GONE, f"offer {offer.id} is gone; ringraft tries another")
        return rest.failed_create(failure, answer)

    async def machines(self, prefix: str) -> list[Machine]:
        try:
            async with asyncio.timeout(CALL_TIMEOUT_S):
                instances = await self._instances()
        except TimeoutError:
            raise self.api.unusable(f"its list did not end within {CALL_TIMEOUT_S:g} s") from None
        return [_machine(one) for one in instances if one.label and one.label.startswith(prefix)]

    async def delete(self, machine_id: str) -> None:
        answer = await self.api.send("DELETE", f"/api/v0/instances/{int(machine_id)}/")
        if answer.status == 404 and self.api.failure(answer).cause is Cause.REQUEST:
            return
        if not self.api.decoded(answer, _Deleted).success:
            raise self.api.unusable(answer.said or "it did not delete the machine")

    async def _gpu_names(self) -> list[str]:
        """Vast.ai's names of the pool's GPU. Its search compares them exactly."""
        answer = await self.api.send("GET", "/api/v0/gpu_names/unique/")
        try:
            offered = self.api.decoded(answer, _Names).gpu_names
        except ProviderError:
            # Vast.ai's own client uses this route, but its reference does not promise it.
            return [self.spec.gpu.replace("_", " ")]
        size_gb = parse_gpu_name(self.spec.gpu).memory_gb or 0
        if names := [name for name in offered if is_named(self.spec.gpu, name, size_gb)]:
            return names
        near = nearest(self.spec.gpu, offered)
        fix = f"did you mean {quoted(near)}?" if near else "write gpu as Vast.ai's search page does, such as RTX 4090"
        raise ProviderError(Cause.REQUEST, f"Vast.ai has no GPU named {self.spec.gpu!r}; {fix}")

    def _query(self, names: list[str], search: Search) -> dict[str, Any]:
        spec, options = self.spec, self.spec.options
        traffic = {"lte": options.get("traffic_price_max_per_gb", TRAFFIC_PRICE_MAX_PER_GB)}
        column, factor = ("min_bid", BID_FACTOR) if options.get("interruptible") else ("dph_total", 1)
        query = {
            "type": "bid" if options.get("interruptible") else "ondemand",
            "rentable": {"eq": True},
            "rented": {"eq": False},
            "gpu_name": {"in": names},
            "num_gpus": {"in": [spec.gpu_count]},
            "reliability": {"gte": options.get("reliability_min", RELIABILITY_MIN)},
            "duration": {"gte": DURATION_MIN_S},
            "inet_down": {"gte": options.get("download_mbit_per_s_min", DOWNLOAD_MBIT_PER_S_MIN)},
            "inet_up_cost": traffic,
            "inet_down_cost": traffic,
            "disk_space": {"gte": spec.disk_gb},
            "allocated_storage": spec.disk_gb,
            "order": [[column, "asc"], ["score", "desc"]],
            "limit": search.rows,
        }
        if search.is_within_limit and spec.price_max_per_hour is not None:
            query[column] = {"lte": spec.price_max_per_hour / factor}
        if hosts := [int(name) for name in search.avoided_hosts if name.isdecimal()]:
            query["machine_id"] = {"notin": hosts}
        if options.get("verified", True):
            query["verified"] = {"eq": True}
        if spec.cuda:
            query["cuda_max_good"] = {"gte": float(spec.cuda)}
        if size_gb := parse_gpu_name(spec.gpu).memory_gb:
            query["gpu_ram"] = {"gte": int(REPORTED_SHARE_MIN * size_gb * MB_PER_GB)}
        return query

    def _offer(self, row: _SearchResult) -> MachineOffer:
        disk = row.storage_cost * self.spec.disk_gb / rest.HOURS_PER_MONTH
        bid = round(max(row.min_bid * BID_FACTOR, 0.001), 3) if self.spec.options.get("interruptible") else None
        # The total should include the disk that was asked for. The limit must hold even if it does not.
        price = max(row.dph_total, row.dph_base + disk) if bid is None else bid + disk
        return MachineOffer(
            str(row.id), quoted(row.gpu_name), row.num_gpus, round(price, rest.PRICE_DIGITS), str(row.machine_id),
            cpus=row.cpu_cores_effective, memory_gb=row.cpu_ram and round(row.cpu_ram / MB_PER_GB, 1),
            vram_gb=_vram_gb(row), location=quoted(row.geolocation or ""), bid_per_hour=bid,
            in_price_per_gb=row.inet_down_cost, out_price_per_gb=row.inet_up_cost,
        )  # fmt: skip

    async def _instances(self) -> list[_Instance]:
        """The account's whole list, because a label can be matched only exactly.

        The pages are cut by id, so a deletion between two of them skips nothing.
        """
        query = {
            "limit": str(PAGE_SIZE),
            "order_by": json.dumps([{"col": "id", "dir": "asc"}]),
            "select_cols": json.dumps(_Instance.__struct_fields__),
        }
        by_id: dict[int, _Instance] = {}
        while True:
            page = await self._page(query)
            by_id |= {one.id: one for one in page.instances}
            if not page.success or (not page.next_token and len(by_id) < page.total_instances):
                raise self.api.unusable(f"its list ended after {len(by_id)} of {page.total_instances} machines")
            if not page.next_token:
                return list(by_id.values())
            query["after_token"] = page.next_token
            await asyncio.sleep(PAGE_INTERVAL_S)

    async def _page(self, query: dict[str, str]) -> _Page:
        answer = await self.api.send("GET", "/api/v1/instances/", query=query)
        for _ in range(PAGE_TRIES - 1):
            if answer.status == 429:
                await asyncio.sleep(PAGE_INTERVAL_S)
                answer = await self.api.send("GET", "/api/v1/instances/", query=query)
        return self.api.decoded(answer, _Page)


def _vram_gb(offer: _SearchResult) -> float:
    return round(offer.gpu_ram / MB_PER_GB)


def _machine(row: _Instance) -> Machine:
    phase, reason = _phase(row)
    said = "" if phase is Phase.RUNNING else quoted(row.status_msg or "")
    price = round(row.dph_total, rest.PRICE_DIGITS) if row.dph_total else None
    detail, is_stuck = "; ".join(filter(None, (reason, said))), phase is Phase.STOPPED and WRONG_IMAGE.search(said)
    blame = Blame.PROVIDER if row.intended_status == "stopped" else Blame.UNKNOWN
    return Machine(str(row.id), row.label or "", phase, price, str(row.machine_id or ""), detail, bool(is_stuck), blame)


def _phase(one: _Instance) -> tuple[Phase, str]:
    status, said = "stopped" if one.intended_status == "stopped" else one.actual_status or "", one.status_msg or ""
    if status == "running":
        return Phase.RUNNING, ""
    if status in SILENT:
        return Phase.SILENT, SILENT[status]
    if WRONG_IMAGE.search(said):
        return Phase.STOPPED, "its image cannot be pulled, so check image in pool.yaml"
    if BROKEN_HOST.search(said):
        return Phase.STOPPED, "its host cannot start the container"
    return (Phase.STOPPED, STOPPED[status]) if status in STOPPED else (Phase.STARTING, "")
