"""The table of what a credential can bring about, each effect with its least role.

A route's role only says who may call it. ``api.server.permissions`` finds the effects of the command that a request
makes, so the same effect needs the same role through every route. The manual's table is generated from this one.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from functools import cached_property
from typing import Final

from ringraft.auth.principals import INCLUDES, Principal, Role
from ringraft.auth.problems import Problem


class Area(StrEnum):
    """Why an effect matters. All but routine effects are audited."""

    CODE = "Running code"
    RUN = "Changing a run"
    WAY_BACK = "Taking away a way back"
    MONEY = "Spending money"
    ACCESS = "Changing who may do what"
    ROUTINE = "Routine"


@dataclass(frozen=True, eq=False)
class Effect:
    """One row of the table."""

    name: str
    """As the audit log shows it."""
    area: Area
    role: Role
    """The least role that may cause it."""
    text: str
    """What it is, worded so that "may not" can precede it."""
    undo: str = ""
    """How it is taken back."""
    advice: str = ""
    """What a caller can do instead, besides getting the role."""
    is_for_workers_too: bool = False
    """Whether a worker's report may cause it too. The leader reviews the reports of untrusted workers."""

    @cached_property
    def is_audited(self) -> bool:
        return self.area is not Area.ROUTINE

    @cached_property
    def holders(self) -> frozenset[Role]:
        """The roles that may cause it."""
        roles = frozenset(role for role, included in INCLUDES.items() if self.role in included)
        return roles | {Role.WORKER} if self.is_for_workers_too else roles

    def refusal(self, principal: Principal) -> Problem:
        """The error (403) for a principal that is not among the ``holders``."""
        message = (
            f"this credential has the role {principal.role}, and may not {self.text}; that needs the role {self.role}, "
            f"and an admin makes such a token with: ringraft token create {self.role}"
        )
        return Problem("forbidden", f"{message}; or {self.advice}" if self.advice else message)


RUN_COMMAND: Final = Effect(
    "run_command", Area.CODE, Role.DEVELOPER,
    "run a command on workers, also by a schedule or a campaign",
    undo="`work cancel`",
)  # fmt: skip
EXEC: Final = Effect(
    "exec", Area.CODE, Role.DEVELOPER,
    "run a command or a shell beside a running item of their own, with work exec",
    undo="It ends with the attempt",
)  # fmt: skip
EXEC_ANY: Final = Effect(
    "exec_any", Area.CODE, Role.ADMIN,
    "run a command or a shell beside anybody's running item",
    undo="It ends with the attempt", advice="use the token that added the item",
)  # fmt: skip
SHIP_CODE: Final = Effect(
    "ship_code", Area.CODE, Role.DEVELOPER,
    "add, restore or remove a game",
    undo="`game restore`",
)  # fmt: skip
BUILD: Final = Effect(
    "build", Area.CODE, Role.DEVELOPER,
    "have workers compile and run an engine's source, as a build in a test, a tournament or a tuning",
    undo="`work cancel`",
)  # fmt: skip
ARM_ROLLBACK: Final = Effect(
    "arm_rollback", Area.CODE, Role.DEVELOPER,
    "give a loop on_collapse=rollback, which restores code, unless that is its game's default",
    undo="`loop set`", advice="give on_collapse=pause", is_for_workers_too=True,
)  # fmt: skip
IMPORT_MODEL: Final = Effect(
    "import_model", Area.CODE, Role.SUBMITTER,
    "import a model or a trainer's state, which workers load, if auth.reserve_model_imports is false",
    undo="`model rollback`",
)  # fmt: skip
IMPORT_RESERVED_MODEL: Final = Effect(
    "import_reserved_model", Area.CODE, Role.DEVELOPER,
    "import a model or a trainer's state, or name a model that no run has, while auth.reserve_model_imports is set",
    undo="`model rollback`", is_for_workers_too=True,
)  # fmt: skip

TRAIN: Final = Effect(
    "train", Area.RUN, Role.SUBMITTER,
    "start a loop, a fork, a training or a plan that can promote a model, with or without a gate",
    undo="`model rollback`", is_for_workers_too=True,
)  # fmt: skip
REPORT_PROMOTION: Final = Effect(
    "report_promotion", Area.RUN, Role.WORKER,
    "promote a model by the result of a plan's step",
    undo="`model rollback`",
)  # fmt: skip
PROMOTE: Final = Effect(
    "promote", Area.RUN, Role.ADMIN,
    "set or clear a run's best model with model promote",
    undo="`model promote`",
)  # fmt: skip
IMPORT_GAMES: Final = Effect(
    "import_games", Area.RUN, Role.SUBMITTER,
    "import games into a run",
    undo="`dataset exclude`",
)  # fmt: skip
RECORD_RESULT: Final = Effect(
    "record_result", Area.RUN, Role.SUBMITTER,
    "record the result of a match that was played elsewhere",
    undo="`elo exclude`", is_for_workers_too=True,
)  # fmt: skip
EXCLUDE: Final = Effect(
    "exclude", Area.RUN, Role.DEVELOPER,
    "roll a run back, or exclude or include its games and results",
    undo="Another rollback, or the opposite command",
)  # fmt: skip

UNPIN: Final = Effect(
    "unpin", Area.WAY_BACK, Role.SUBMITTER,
    "remove a file's pin",
    undo="`data pin`, until the file expires",
)  # fmt: skip
DROP_KEPT: Final = Effect(
    "drop_kept", Area.WAY_BACK, Role.DEVELOPER,
    "let a run's earlier model or kept state expire",
    undo="`data pin` saves the file, until it expires",
)  # fmt: skip
DELETE: Final = Effect(
    "delete", Area.WAY_BACK, Role.ADMIN,
    "delete a run, a game or a dataset, or reset the queue",
    undo="A backup",
)  # fmt: skip

ADD_STANDING_WORK: Final = Effect(
    "add_standing_work", Area.MONEY, Role.SUBMITTER,
    "create a campaign or a schedule",
    undo="`campaign cancel`, `schedule delete`",
)  # fmt: skip
STEER: Final = Effect(
    "steer", Area.MONEY, Role.SUBMITTER,
    "cancel, repeat, pause, resume or change anybody's work and loops, including a budget",
    undo="The opposite command; the entry has a loop's old settings",
)  # fmt: skip
RENT: Final = Effect(
    "rent", Area.MONEY, Role.ADMIN,
    "add, change, pause, resume or remove a pool",
    undo="The opposite command",
)  # fmt: skip

BAN: Final = Effect(
    "ban", Area.ACCESS, Role.DEVELOPER,
    "ban or unban a worker",
    undo="The opposite command",
)  # fmt: skip
ENROL: Final = Effect(
    "enrol", Area.ACCESS, Role.OPEN,
    "enrol a worker",
    undo="`token revoke`",
)  # fmt: skip
SET_SECRET: Final = Effect(
    "set_secret", Area.ACCESS, Role.DEVELOPER,
    "set, replace or remove a stored secret, which every developer's programs can use",
    undo="`secret set`",
)  # fmt: skip
LOCK_FLEET: Final = Effect(
    "lock_fleet", Area.ACCESS, Role.ADMIN,
    "take, renew or release the lock of fleet updates",
    undo="It expires", advice="choose another name for the lock",
)  # fmt: skip
ADMINISTER: Final = Effect(
    "administer", Area.ACCESS, Role.ADMIN,
    "change tokens, voters, settings, shares or receivers, or drain a node",
    undo="The opposite command",
)  # fmt: skip

ADD_WORK: Final = Effect(
    "add_work", Area.ROUTINE, Role.SUBMITTER,
    "add any other item, which names its author, or pin a file",
    undo="`work cancel`, `data unpin`", is_for_workers_too=True,
)  # fmt: skip
REPORT: Final = Effect(
    "report", Area.ROUTINE, Role.WORKER,
    "claim items and report on them",
    undo="`node ban`",
)  # fmt: skip
READ_SECRET: Final = Effect(
    "read_secret", Area.ROUTINE, Role.WORKER,
    "get a stored secret that its running item names, if its pool or its owner allows that",
    undo="Revoke the key where it was issued",
)  # fmt: skip

TABLE: Final = tuple(value for value in list(globals().values()) if isinstance(value, Effect))
"""The effects that users need to know of."""

AS_ROUTE: Final = Effect("as_route", Area.ROUTINE, Role.OPEN, "do what its route allows")
"""For a harmless command that several unrelated roles make, such as a node's registration."""
INTERNAL: Final = Effect("internal", Area.ROUTINE, Role.ADMIN, "send a command that only the leader makes")
"""For a command that no request makes."""
