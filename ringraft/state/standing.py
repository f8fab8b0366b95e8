"""What stands in the state beside items: campaigns and schedules, which make items, and computed weights.

As with items, what was asked for and what became of it are two records, so that a mint or a completion
replaces a small one.
"""

from __future__ import annotations

from typing import Annotated

from ringraft.state.model import NewItem
from ringraft.state.record import Since, record

Minted = tuple[str, int, int]
"""(campaign in lower case, its ``born``, units): which campaign an item belongs to, and how much of it."""

ACTIVE, PAUSED = "ACTIVE", "PAUSED"
DONE, CANCELLED = "DONE", "CANCELLED"

HOLD = "campaigns"
"""The name of the one hold there is."""


@record
class CampaignOrder:
    """What a campaign is to have done, as submitted and checked."""

    work_type: str
    config: bytes
    """What each of its items is told, packed; the count of its units is added under the name ``unit``."""
    class_key: str = ""
    priority: int = 50
    share: int = 10
    """Beside other campaigns of its class and priority: units are minted in proportion."""
    max_attempts: int = 3
    timeout_ms: int | None = None
    requirements: bytes = b""
    unit: str = "num_games"
    """Empty: its items have no count, each is one unit."""
    target: int | None = None
    """Units in all, as first asked for; None: no end but by its stop rule."""
    item_units: int | None = None
    """Units of each item; None: as many as the claiming node is expected to finish in ``campaign_item_ms``."""
    target_elo: int | None = None
    """It ends when somebody of its config is rated so high."""
    sprt: tuple[int, int, int, int] | None = None
    """(elo0, elo1, alpha, beta), the last two in millionths: it ends when the test over its items' games does."""
    games: int | None = None
    """Set for trainings by rule: so many new games of its config for each; its unit is one training."""
    cooldown_ms: int = 0
    """Of a rule: from one training's grant to the next."""
    window: int = 0
    """Of a rule: how many of the newest files a training's frozen set has."""
    units_max: Annotated[int | None, Since(5, is_hint=True)] = None
    """The most units of one item that whoever runs it takes; None: ``campaign_units_max`` alone bounds them."""
    takes_best: Annotated[bool, Since(5, is_hint=True)] = False
    """Its items are told the model of their config that was promoted last, as ``model``."""


@record
class CampaignRecord:
    """A campaign, and what was said about it since."""

    campaign_id: str
    """As submitted, or minted; found by its lower-case form."""
    born: int
    """Tells it from an earlier one of the same name; as an item's ``seq``."""
    order: CampaignOrder
    state: str
    target: int | None
    why: str
    """Why it is as it is, for people: who paused or ended it."""
    created_wall_ms: int
    changed_wall_ms: int

    @property
    def has_ended(self) -> bool:
        return self.state in (DONE, CANCELLED)


@record
class TallyRecord:
    """How far a campaign is. Units are counted by transitions of its items, each once."""

    campaign_id: str
    done: int = 0
    """Units of its completed items."""
    open: int = 0
    """Units of its live items."""
    minted: int = 0
    """Items it has made: the number of the next."""
    completed: int = 0
    failed: int = 0
    """Items that are FAILED; what they were to do is minted anew."""
    failures: int = 0
    """Of those, how many since the newest completion."""
    spent: int = 0
    """Virtual time among the campaigns of its class: the least goes first."""
    wins: int = 0
    draws: int = 0
    losses: int = 0
    fresh: int = 0
    """Of a rule: games that no completed training has learned from."""
    files: tuple[bytes, ...] = ()
    """Of a rule: SHA-256 of the newest files of games, the newest last."""
    minted_log_ms: int | None = None
    """When the newest item was minted."""
    newest_wall_ms: int | None = None
    """When the newest item was completed."""
    taken: Annotated[int, Since(5)] = 0
    """Of a rule: those of ``fresh`` that were there when the newest training was minted; its completion uses them."""
    error: Annotated[str, Since(5)] = ""
    """Of the newest failed item, until one is completed."""
    file_counts: Annotated[tuple[int, ...], Since(6)] = ()
    """Of a rule: how many files each self-play in the window has left; empty while each has left one."""


@record
class PaceRecord:
    """How fast a node does the units of campaigns, measured in log time from start to completion."""

    node_id: str
    paces: tuple[tuple[str, str, int], ...]
    """(work_type, class_key, microseconds a unit), the one measured last at the end."""


@record
class HeldRecord:
    """Campaigns mint nothing: the queue is deep enough without them. Not there while they mint."""

    since_wall_ms: int
    pending: int
    """Items that waited when it was said; for people only."""


@record
class FactorRecord:
    """A weight that a duty has computed, or what an operator says of a config's place in the curriculum."""

    of: str
    """``type``, ``config`` or ``curriculum``."""
    name: str
    weight: int
    """Of a type or config: as an operator's, which goes before it. Of the curriculum: 0 to 1000."""
    points: tuple[tuple[str, int], ...] = ()
    """(factor, thousandths of what it can have at most), for people only."""


@record
class ConfigRecord:
    """What is known of one config beyond its items: how new its games are, and the model that plays."""

    class_key: str
    games_wall_ms: int | None = None
    """When self-play of it was completed last, to ``GAMES_STEP_MS``."""
    model: bytes = b""
    """SHA-256 of the model that was promoted last; empty before the first."""
    promoted_by: str = ""
    """The item whose completion promoted it."""
    promoted_wall_ms: int | None = None
    promotions: int = 0
    files: Annotated[tuple[bytes, ...], Since(6)] = ()
    """SHA-256 of the newest files of games, the newest last."""


StageDefaults = tuple[str, bytes, int | None, int]
"""(work type, packed requirements, timeout_ms, max_attempts) for the items of one stage of a game."""


@record
class GameRecord:
    """The current version of a registered game."""

    name: str
    version: int
    """Counts from 1."""
    bundle: bytes
    """SHA-256 of its code."""
    agents: tuple[str, ...]
    """Its named opponents; the first anchors the ratings."""
    stages: tuple[StageDefaults, ...]
    description: bytes
    """What the API shows and checks requests against, packed. The state machine does not read it."""
    by: str
    added_wall_ms: int


@record
class ScheduleOrder:
    """When to add which item, as submitted and checked."""

    item: NewItem
    cron: str = ""
    every_ms: int | None = None
    """The interval; of cron and this one is set."""
    time_zone: str = "UTC"
    overlap: str = "skip"
    """While the item before is live: ``skip``, ``queue`` one behind it, ``cancel`` it, or ``allow`` both."""
    catch_up_ms: int = 0
    """How late a time that was missed still counts."""


@record
class ScheduleRecord:
    """A schedule and where it stands. Which time comes next is computed outside and entered with each firing."""

    schedule_id: str
    born: int
    order: ScheduleOrder
    due_wall_ms: int | None
    """The next time; None: it never comes again."""
    created_wall_ms: int
    is_paused: bool = False
    fired: int = 0
    skipped: int = 0
    """Times at which the item before was still live."""
    missed: int = 0
    """Times that were more than ``catch_up_ms`` ago when somebody could have fired them."""
    refused: int = 0
    """Times at which the item was refused."""
    last_wall_ms: int | None = None
    last_work_id: str | None = None
    why: str = ""
    """What was refused last."""
