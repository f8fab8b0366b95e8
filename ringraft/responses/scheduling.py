"""Responses about campaigns, schedules, locks, and the rules by which work is shared out."""

from typing import Literal, NotRequired, TypedDict

from ringraft.responses.parts import Json, Time
from ringraft.responses.work import ItemRequirements

CampaignState = Literal["ACTIVE", "PAUSED", "DONE", "CANCELLED"]
Overlap = Literal["skip", "queue", "cancel", "allow"]


class TypeChanged(TypedDict):
    status: Literal["paused", "resumed"]
    work_type: str
    warnings: NotRequired[list[str]]


class Set(TypedDict):
    status: Literal["set"]
    count: int
    warnings: NotRequired[list[str]]


class ResourceShares(TypedDict):
    gpu_share: NotRequired[float]
    """The part of all used GPU time that it got, mostly in the last hours."""
    cpu_share: NotRequired[float]
    """The same among the work without GPUs."""


class WeightInForce(ResourceShares):
    submitter: str
    work_type: str
    variant: str
    weight: float


class Weights(TypedDict):
    types: dict[str, int]
    configs: dict[str, int]
    default: int
    in_force: NotRequired[list[WeightInForce]]
    warnings: NotRequired[list[str]]


class NodeLimit(TypedDict):
    node_id: str | None
    work_type: str
    limit: int
    held: dict[str, int]
    warnings: NotRequired[list[str]]


class Quarantine(TypedDict):
    work_type: str
    config: str
    is_held: bool
    since: Time | None
    failures: int
    nodes: list[str]
    error: str


class QuarantineLifted(TypedDict):
    status: Literal["lifted"]
    work_type: str
    config: str


class DefaultShare(TypedDict):
    weight: int
    items_max: int | None
    leases_max: int | None


class Share(DefaultShare, ResourceShares):
    submitter: str
    items: int
    leases: int


class Shares(TypedDict):
    items: list[Share]
    default: DefaultShare
    warnings: NotRequired[list[str]]


class CampaignCreated(TypedDict):
    status: Literal["created", "exists"]
    campaign_id: str
    warnings: list[str]


class CampaignItems(TypedDict):
    minted: int
    live: int
    completed: int
    failed: int


class GameCounts(TypedDict):
    wins: int
    draws: int
    losses: int


class CampaignSprt(TypedDict):
    """A sequential probability ratio test. It ends when the log-likelihood ratio ``llr`` leaves the bounds."""

    elo0: float
    elo1: float
    elo_model: str
    alpha: float
    beta: float
    llr: float
    bounds: list[float]
    decision: str
    games_left: int
    pairs: NotRequired[int]
    pentanomial: NotRequired[list[int]]


class CampaignStop(TypedDict):
    elo: int | None
    sprt: CampaignSprt | None


class CampaignTraining(TypedDict):
    min_games: int
    cooldown_s: float
    window: int
    window_games: NotRequired[int]
    new_games: int
    files: int


Campaign = TypedDict(
    "Campaign",
    {
        "campaign_id": str,
        "work_type": str,
        "config": Json,
        "class": str,
        "takes_best": bool,
        "experiment": str | None,
        "loop": str | None,
        "state": CampaignState,
        "why": str,
        "error": str,
        "held": bool,
        "target": int | None,
        "done": int,
        "open": int,
        "left": int | None,
        "unit": str,
        "item_units": int | None,
        "items": CampaignItems,
        "games": GameCounts,
        "priority": int,
        "share": int,
        "max_attempts": int,
        "timeout_s": float | None,
        "requirements": ItemRequirements,
        "stop": CampaignStop,
        "training": CampaignTraining | None,
        "author": str,
        "created_at": Time,
        "changed_at": Time,
        "completed_at": Time | None,
    },
)


class CampaignChanged(TypedDict):
    status: Literal["paused", "resumed", "cancelled", "set"]
    campaign_id: str
    count: NotRequired[int]


class ScheduleCreated(TypedDict):
    status: Literal["created", "exists"]
    schedule_id: str
    warnings: NotRequired[list[str]]


class ScheduleCounts(TypedDict):
    fired: int
    skipped: int
    missed: int
    refused: int


class ScheduledItem(TypedDict):
    work_type: str
    config: Json
    priority: int


class Schedule(TypedDict):
    schedule_id: str
    cron: str | None
    every_s: float | None
    time_zone: str
    overlap: Overlap
    catch_up_s: float
    is_paused: bool
    next_at: Time | None
    last_at: Time | None
    last_work_id: str | None
    counts: ScheduleCounts
    why: str
    item: ScheduledItem
    author: str
    created_at: Time


class ScheduleChanged(TypedDict):
    status: Literal["paused", "resumed", "fired", "skipped", "refused", "deleted"]
    schedule_id: str
    work_id: NotRequired[str | None]


class Priority(TypedDict):
    config: str
    weight: int
    is_overridden: bool
    points: dict[str, int]
    total: int


class Priorities(TypedDict):
    items: list[Priority]
    types: dict[str, int]
    curriculum: dict[str, float]
    most: dict[str, int]
    default: int
    warnings: NotRequired[list[str]]


class LockGrant(TypedDict):
    granted: bool
    name: str
    holder: str
    expires_in_s: float
    token: NotRequired[int]
    epoch: NotRequired[int]
    voter_id: NotRequired[str]


class LockReleased(TypedDict):
    status: Literal["released"]
    name: str
    token: int
    expires_in_s: float
    holder: NotRequired[str | None]


class Lock(TypedDict):
    name: str
    holder: str | None
    expires_in_s: float
    token: NotRequired[int | None]
    epoch: NotRequired[int]
