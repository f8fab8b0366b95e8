"""What can be asked of campaigns, schedules, games and computed weights."""

from __future__ import annotations

from ringraft.state.record import record
from ringraft.state.standing import CampaignOrder, ScheduleOrder, StageDefaults


@record
class CreateCampaign:
    """Have something done, however many items that takes. Done: ``{status: created|exists, campaign_id}``."""

    order: CampaignOrder
    campaign_id: str | None = None


@record
class PauseCampaign:
    """Mint nothing until it is resumed; what is leased goes on. Done: ``{status: paused, campaign_id}``."""

    campaign_id: str


@record
class ResumeCampaign:
    """Mint again. Done: ``{status: resumed, campaign_id}``."""

    campaign_id: str


@record
class SetTarget:
    """Want more, less or no end. Done: ``{status: set, campaign_id}``; it ends when as much is done already."""

    campaign_id: str
    target: int | None


@record
class EndCampaign:
    """End it and cancel its live items. Done: ``{status: cancelled|done, campaign_id, count}``.

    ``born`` is set by a duty that found its stop rule met: it ends the very campaign that was looked at.
    """

    campaign_id: str
    why: str = ""
    born: int | None = None


@record
class HoldCampaigns:
    """Let campaigns mint nothing, or mint again. Done: ``{}``."""

    is_held: bool
    pending: int = 0


@record
class SetFactors:
    """The computed weights of all types and configs, in place of those before. Done: ``{status: set, count}``."""

    types: tuple[tuple[str, int], ...] = ()
    configs: tuple[tuple[str, int, tuple[tuple[str, int], ...]], ...] = ()


@record
class SetCurriculum:
    """Where configs stand in the curriculum, 0 to 1000; None: as if nothing was said. Done: ``{status, count}``."""

    configs: tuple[tuple[str, int | None], ...]


@record
class PromoteModel:
    """Let campaigns of a config play with this model and go on from it. Done: ``{status: promoted, config}``.

    Empty: with none, as before the first.
    """

    class_key: str
    model: bytes


@record
class AddGame:
    """Register a game, or a new version of it. Done: ``{status: added|exists, name, version}``."""

    name: str
    bundle: bytes
    agents: tuple[str, ...]
    stages: tuple[StageDefaults, ...]
    description: bytes
    by: str = ""


@record
class RemoveGame:
    """Forget a game; its items keep their bundle. Done: ``{status: removed, name}``."""

    name: str
    by: str = ""


@record
class CreateSchedule:
    """Add an item again and again. Done: ``{status: created|exists, schedule_id}``."""

    order: ScheduleOrder
    due_wall_ms: int | None
    schedule_id: str | None = None


@record
class PauseSchedule:
    """Fire nothing until it is resumed. Done: ``{status: paused, schedule_id}``."""

    schedule_id: str


@record
class ResumeSchedule:
    """Fire again, from ``due_wall_ms`` on. Done: ``{status: resumed, schedule_id}``."""

    schedule_id: str
    due_wall_ms: int | None


@record
class DeleteSchedule:
    """Forget it; what it has added stays. Done: ``{status: deleted, schedule_id}``."""

    schedule_id: str


@record
class FireSchedule:
    """A time has come. Done: ``{status: fired|skipped|missed|refused, schedule_id, work_id}``.

    Only the time that the schedule waits for fires, so that of two leaders who say so one is heard.
    """

    schedule_id: str
    born: int
    due_wall_ms: int
    next_wall_ms: int | None


@record
class RunSchedule:
    """Add its item at once, whatever its times. Done: as FireSchedule."""

    schedule_id: str


STANDING = (
    CreateCampaign, PauseCampaign, ResumeCampaign, SetTarget, EndCampaign, HoldCampaigns, SetFactors, SetCurriculum,
    PromoteModel, CreateSchedule, PauseSchedule, ResumeSchedule, DeleteSchedule, FireSchedule, RunSchedule,
    AddGame, RemoveGame,
)  # fmt: skip
"""All of them."""

StandingOp = (
    CreateCampaign | PauseCampaign | ResumeCampaign | SetTarget | EndCampaign | HoldCampaigns | SetFactors
    | SetCurriculum | PromoteModel | CreateSchedule | PauseSchedule | ResumeSchedule | DeleteSchedule | FireSchedule
    | RunSchedule | AddGame | RemoveGame
)  # fmt: skip
