"""Responses about pools of rented machines."""

from typing import Literal, TypedDict

from ringraft.responses.parts import Json, Time, Traffic

PoolState = Literal["active", "paused", "removing"]
MachineState = Literal["requested", "queued", "booting", "running", "draining", "deleting", "ended", "refused"]


class PoolSet(TypedDict):
    status: Literal["added", "changed", "exists"]
    name: str
    warnings: list[str]


class Offer(TypedDict):
    id: str
    gpu: str
    gpu_count: int
    price_per_hour: float
    host: str
    cpus: float | None
    memory_gb: float | None
    vram_gb: float | None
    location: str
    bid_per_hour: float | None
    in_price_per_gb: float | None
    out_price_per_gb: float | None
    is_within_limit: bool


class Obstacle(TypedDict):
    code: str
    detail: str
    fix: str


class Offers(TypedDict):
    items: list[Offer]
    within_limit: int
    no_offer: Obstacle | None
    warnings: list[str]


class RentedMachine(TypedDict):
    node_id: str
    state: MachineState
    detail: str
    items: int
    price_per_hour: float
    spend: float
    traffic: Traffic
    label: str
    provider_id: str | None
    host: str | None
    requested_at: Time
    changed_at: Time
    is_outdated: bool
    has_booted: bool
    has_joined: bool
    """Both can be false again once the machine has ended."""
    games_per_dollar: float | None
    """The games that a dollar buys while it only plays; null without a price or a measured speed."""


class AvoidedHost(TypedDict):
    host: str
    until: Time


class PoolProblem(Obstacle):
    pool: str
    is_urgent: bool


class PoolSummary(TypedDict):
    name: str
    state: PoolState
    machine_count: int
    price_per_hour: float
    spend: float
    budget: float | None


class Pool(PoolSummary):
    provider: str
    gpu: str | None
    gpu_count: int
    running_count: int
    machines_min: int
    machines_max: int
    price_max_per_hour: float | None
    traffic: Traffic
    not_growing: Obstacle | None
    label_prefix: str
    created_at: Time
    machines: list[RentedMachine]
    ended: list[RentedMachine]
    avoided: list[AvoidedHost]
    settings: Json
    problems: list[PoolProblem]


class PoolAccess(TypedDict):
    node_id: str
    fault: str | None
    account: str | None


class PoolChanged(TypedDict):
    status: Literal["paused", "resumed", "removing", "removed"]
    name: str
