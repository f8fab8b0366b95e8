"""The table of deciders, by command type. ``machine`` itself splits a ``CompleteBatch``."""

from __future__ import annotations

from collections.abc import Callable
from types import FunctionType
from typing import Any

from ringraft.state import commands as ops
from ringraft.state import traffic
from ringraft.state.cluster.decide import (
    audit,
    credential,
    distrust,
    drain,
    enrolment,
    limits,
    node,
    secret,
    store_folder,
    voter,
)
from ringraft.state.encoding.versions import COMMANDS
from ringraft.state.model import Rejected
from ringraft.state.notices import decide as notice
from ringraft.state.pools import decide as pool
from ringraft.state.queue.decide import (
    add,
    cancel,
    checkpoint,
    claim,
    control,
    copies,
    finish,
    lock,
    lost_machines,
    node_limit,
    quarantine,
    reclaim,
    reservations,
    share,
    time,
    unarchive,
)
from ringraft.state.queue.decision import Decision, EntryContext
from ringraft.state.schedules import decide as schedule
from ringraft.state.tables import Tables
from ringraft.state.training.decide import (
    agent_name,
    branch,
    campaign,
    choice,
    controller,
    dataset,
    deletion,
    exclusion,
    factor,
    file,
    game,
    generation,
    league,
    loop,
    outlier,
    promotion,
    protection,
    result_exclusion,
    rollback,
    successor,
    volume,
)

Decider = Callable[[Tables, Any, EntryContext], Decision | Rejected]

_MODULES = (
    *(add, cancel, checkpoint, claim, control, copies, finish, lock, node_limit, quarantine, reclaim),
    *(lost_machines, reservations, share, time, unarchive),
    *(audit, credential, distrust, drain, enrolment, limits, node, secret, store_folder, voter),
    *(branch, campaign, choice, dataset, exclusion, factor, file, game, generation, loop, outlier, promotion, rollback),
    *(agent_name, controller, league, protection, result_exclusion, pool, schedule, notice, traffic, volume),
    *(deletion, successor),
)
"""The modules that have functions marked ``@decides``."""

_MARKED: set[Any] = {
    one
    for module in _MODULES
    for one in vars(module).values()
    if isinstance(one, FunctionType) and hasattr(one, "decides")
}
DECIDERS: dict[type[Any], Decider] = {one.decides: one for one in _MARKED}
assert len(DECIDERS) == len(_MARKED), "a command has two deciders"
_UNDECIDED = [kind.__name__ for kind in COMMANDS if kind not in DECIDERS and kind is not ops.CompleteBatch]
assert not _UNDECIDED, f"{_UNDECIDED} need a function marked @decides, in a module that is listed here"
