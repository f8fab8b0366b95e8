"""RunPod, by its REST API v2: a list price for each GPU model and cloud, and a host of RunPod's choice.

A create cannot name a highest price. So the list price is read again just before it, and the price that the pod is
billed at is reported to the caller.
"""

from __future__ import annotations

import asyncio
import json
import shlex
from collections.abc import Collection
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Annotated, Final
from urllib.parse import quote

import msgspec

from ringraft.base.schema import nearest
from ringraft.pools.providers import rest
from ringraft.pools.providers.base import (
    CALL_TIMEOUT_S,
    Account,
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
    quoted,
)
from ringraft.pools.providers.spec import Spec
from ringraft.state.gpu_names import is_named
from ringraft.state.times import rfc3339

DISK_PRICE_PER_GB_MONTH: Final = 0.10
"""From RunPod's price list; the API does not give it."""
PACE: Final = Pace()
CLOUDS: Final = ("secure", "community")
PHASES: Final = {"RUNNING": Phase.RUNNING, "EXITED": Phase.STOPPED, "ERROR": Phase.STOPPED}
DETAILS: Final = {
    "EXITED": "it was stopped: out of credit, at its stop time or by hand",
    "ERROR": "its container failed",
}


class _GpuType(msgspec.Struct, rename="camel"):
    id: str
    name: str
    memory: int
    secure: bool
    community: bool
    price: dict[str, float | None]
    """Of one GPU, by cloud."""
    max_count: dict[str, int | None]
    availability: str = "NONE"


class _Catalog(msgspec.Struct):
    gpus: list[_GpuType]


class _Pod(msgspec.Struct, rename="camel"):
    id: Annotated[str, msgspec.Meta(min_length=1)]
    name: str
    status: str
    cost: float | None = None
    disk: int | None = None
    stop_at: datetime | None = None


class _Pagination(msgspec.Struct, rename="camel"):
    next_cursor: str | None = None
    has_next_page: bool = False


class _Pods(msgspec.Struct):
    pods: list[_Pod]
    pagination: _Pagination | None = None


class _Charge(msgspec.Struct, rename="camel"):
    pod_id: str
    total_amount: float


class _Bill(msgspec.Struct):
    records: list[_Charge]


class _Balance(msgspec.Struct, rename="camel"):
    balance_amount: float
    billing_mode: str


@dataclass(frozen=True, slots=True)
class RunPod:
    """A pool's access to RunPod. An offer's id is ``CLOUD/GPU``."""

    spec: Spec
    api: rest.Api
    pace: Pace = PACE

    @property
    def end_command(self) -> str:
        """RunPod documents only that a pod's own key may stop it. That frees its GPUs, and the pool deletes it."""
        pod = f"{shlex.quote(self.api.endpoint)}/v2/pods/$RUNPOD_POD_ID"
        stop = "POST", f"{pod}/action", shlex.quote('{"action":"stop"}')
        return rest.end_command("RUNPOD_API_KEY", ("DELETE", pod, "''"), stop)

    async def identified(self) -> tuple[RunPod, Account]:
        """The API does not say whose a key is."""
        api, key = await self.api.pinned()
        return replace(self, api=api), (key,)

    async def billed(self) -> Collection[str]:
        """Those of the last 30 days."""
        charges = self.api.decoded(await self.api.send("GET", "/v2/billing/pods"), _Bill).records
        return {one.pod_id for one in charges if one.total_amount > 0}

    async def credit(self) -> float | None:
        """An account that gets invoices runs whatever its balance is."""
        balance = self.api.decoded(await self.api.send("GET", "/v2/billing/balance"), _Balance)
        return balance.balance_amount if balance.billing_mode == "PREPAID" else None

    async def offers(self, search: Search) -> list[MachineOffer]:
        wanted = self.spec.options.get("cloud", "secure")
        offers = [offer for cloud in CLOUDS if wanted in (cloud, "any") for offer in await self._offers(cloud)]
        return sorted(offers, key=lambda offer: offer.price_per_hour)

    async def create(self, offer: MachineOffer, label: str, start: Start) -> Outcome:
        cloud, _, gpu_id = offer.id.partition("/")
        try:
            current = next((one for one in await self._offers(cloud) if one.id == offer.id), None)
        except ProviderError as error:
            return NotMade(error)
        if current is None:
            return NotMade(self._no_capacity(offer, "it is out of stock"))
        if refusal := rest.above_limit(self.spec, current):
            return refusal
        cuda = {"minCudaVersion": self.spec.cuda} if self.spec.cuda else {}
        body = {
            "name": label,
            "image": self.spec.image,
            "cloud": cloud.upper(),
            "gpu": {"id": gpu_id, "count": self.spec.gpu_count, **cuda},
            "disk": self.spec.disk_gb,
            # In this form the start command replaces the image's entrypoint too.
            "args": json.dumps({"entrypoint": ["sh", "-c"], "cmd": [start.command]}),
        }
        answer = None
        try:
            answer = await self.api.send("POST", "/v2/pods", body=body, secrets=start.secrets)
            pod = self.api.decoded(answer, _Pod)
        except ProviderError as error:
            # A lack of capacity has no code of its own.
            if answer is not None and answer.status == 400 and error.cause is Cause.REQUEST:
                return NotMade(self._no_capacity(offer, answer.said))
            if answer is not None and answer.status == 409:
                fix = "end other pods, lower the pool's machines_max, or ask RunPod for a higher tier"
                message = f"the RunPod account is at its limit ({answer.said}); {fix}"
                return NotMade(ProviderError(Cause.REQUEST, message))
            return rest.failed_create(error, answer)
        return Made(pod.id, _billed(pod) or current.price_per_hour)

    async def machines(self, prefix: str) -> list[Machine]:
        try:
            async with asyncio.timeout(CALL_TIMEOUT_S):
                pods = await self._pods()
        except TimeoutError:
            raise self.api.unusable(f"its list did not end within {CALL_TIMEOUT_S:g} s") from None
        return [_machine(pod) for pod in pods if pod.name.startswith(prefix) and pod.status != "TERMINATED"]

    async def delete(self, machine_id: str) -> None:
        answer = await self.api.send("DELETE", f"/v2/pods/{quote(machine_id, safe='')}")
        if answer.status not in (200, 204, 404):
            raise self.api.failure(answer)

    async def stop_at(self, machine_id: str, wall_ms: int) -> None:
        """Any other field in this request would reset the pod."""
        path = f"/v2/pods/{quote(machine_id, safe='')}"
        answer = await self.api.send("PATCH", path, body={"stopAt": rfc3339(wall_ms)})
        if answer.status != 200:
            raise self.api.failure(answer)

    async def _pods(self) -> list[_Pod]:
        pods: dict[str, _Pod] = {}
        query, cursors = dict[str, str](), set[str]()
        while True:
            page = self.api.decoded(await self.api.send("GET", "/v2/pods", query=query), _Pods)
            pods |= {pod.id: pod for pod in page.pods}
            if page.pagination is None or not page.pagination.has_next_page:
                return list(pods.values())
            if not (cursor := page.pagination.next_cursor) or cursor in cursors:
                raise self.api.unusable(f"its list broke off after {len(pods)} pods")
            query["cursor"] = cursor
            cursors.add(cursor)

    async def _offers(self, cloud: str) -> list[MachineOffer]:
        spec = self.spec
        query = {"include": "AVAILABILITY", "product": "POD", "count": str(spec.gpu_count), "cloud": cloud.upper()}
        query |= {"minCudaVersion": spec.cuda} if spec.cuda else {}
        known = self.api.decoded(await self.api.send("GET", "/v2/catalog/gpus", query=query), _Catalog).gpus
        named = [gpu for gpu in known if any(is_named(spec.gpu, name, gpu.memory) for name in (gpu.id, gpu.name))]
        if known and not named:
            near = nearest(spec.gpu, [gpu.name for gpu in known])
            fix = f"did you mean {quoted(near)}?" if near else "write gpu as RunPod's price list does, such as RTX 4090"
            raise ProviderError(Cause.REQUEST, f"RunPod has no GPU named {spec.gpu!r}; {fix}")
        return [
            MachineOffer(
                f"{cloud}/{gpu.id}", quoted(gpu.id), spec.gpu_count, _with_disk(price * spec.gpu_count, spec.disk_gb),
                vram_gb=gpu.memory, location=f"{cloud} cloud",
            )
            for gpu in named
            if getattr(gpu, cloud) and gpu.availability != "NONE" and (gpu.max_count.get(cloud) or 0) >= spec.gpu_count
            if (price := gpu.price.get(cloud) or 0) > 0
        ]  # fmt: skip

    def _no_capacity(self, offer: MachineOffer, said: str) -> ProviderError:
        fix = "if that lasts, choose another gpu, or set runpod.cloud to any"
        return ProviderError(Cause.OFFER_GONE, f"RunPod cannot place {offer.gpu_count} × {offer.gpu} ({said}); {fix}")


def _with_disk(price: float, disk_gb: int) -> float:
    return round(price + disk_gb * DISK_PRICE_PER_GB_MONTH / rest.HOURS_PER_MONTH, rest.PRICE_DIGITS)


def _billed(pod: _Pod) -> float | None:
    return _with_disk(pod.cost, pod.disk or 0) if pod.cost else None


def _machine(pod: _Pod) -> Machine:
    phase = PHASES.get(pod.status, Phase.STARTING)
    stop_wall_ms = None if pod.stop_at is None else round(1000 * pod.stop_at.timestamp())
    return Machine(pod.id, pod.name, phase, _billed(pod), detail=DETAILS.get(pod.status, ""), stop_wall_ms=stop_wall_ms)
