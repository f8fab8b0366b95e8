"""The name of each command in the log, and the version since which it exists."""

from __future__ import annotations

import re
from typing import Any

from ringraft.state import commands as ops
from ringraft.state.records import (
    ConfiguredRecord,
    LineageRecord,
    PinRecord,
    PlaceRecord,
    RestRecord,
    ShareRecord,
    SubmitterRecord,
)
from ringraft.state.standing import ConfigRecord, GameRecord
from ringraft.state.standing_commands import STANDING, AddGame, PromoteModel, RemoveGame

COMMAND_VERSION = 6
"""The newest version of commands, records and rules that this program knows; a voter announces it through the log.
What is added until the next release is of this version; the release closes it (``tests/golden/language``)."""

OPS: dict[str, type[Any]] = {
    "add": ops.Add,
    "add_batch": ops.AddBatch,
    "claim": ops.Claim,
    "start": ops.Start,
    "renew": ops.Renew,
    "complete": ops.Complete,
    "complete_batch": ops.CompleteBatch,
    "fail": ops.Fail,
    "release": ops.Release,
    "cancel": ops.Cancel,
    "retry": ops.Retry,
    "set_priority": ops.SetPriority,
    "pause_type": ops.PauseType,
    "resume_type": ops.ResumeType,
    "set_weights": ops.SetWeights,
    "set_shares": ops.SetShares,
    "tick": ops.Tick,
    "register_node": ops.RegisterNode,
    "node_status": ops.NodeStatus,
    "begin": ops.Begin,
    "configure": ops.Configure,
    "change_limits": ops.ChangeLimits,
    "form_voters": ops.FormVoters,
    "announce_voter": ops.AnnounceVoter,
    "admit_voter": ops.AdmitVoter,
    "add_learner": ops.AddLearner,
    "remove_voter": ops.RemoveVoter,
    "set_mode": ops.SetMode,
    "set_membership": ops.SetMembership,
    "lock_request": ops.LockRequest,
    "lock_renew": ops.LockRenew,
    "lock_release": ops.LockRelease,
    "local_refused": ops.LocalRefused,
    "record": ops.Record,
    "drain_node": ops.DrainNode,
    "undrain_node": ops.UndrainNode,
    "set_node_limits": ops.SetNodeLimits,
    "lift_quarantine": ops.LiftQuarantine,
    "create_token": ops.CreateToken,
    "revoke_token": ops.RevokeToken,
    "audit": ops.Audit,
    "reset_queue": ops.ResetQueue,
    "pin_file": ops.PinFile,
    "unpin_file": ops.UnpinFile,
}
OPS |= {re.sub(r"(?<!^)(?=[A-Z])", "_", op.__name__).lower(): op for op in STANDING}
SINCE: dict[type[Any], int] = {
    **dict.fromkeys((ops.ChangeLimits, ops.PinFile, ops.UnpinFile, PinRecord, LineageRecord), 5),
    **dict.fromkeys((ops.SetShares, ShareRecord, SubmitterRecord, ConfigRecord, PromoteModel, ConfiguredRecord), 5),
    **dict.fromkeys((RestRecord, PlaceRecord), 5),
    **dict.fromkeys((AddGame, RemoveGame, GameRecord), 6),
}
"""The version since which a kind exists, of those that came after ``BASELINE``. It is proposed only once every voter
has announced that version; forming and announcing, by which versions become known, were there from the start."""
TAGS = {op: tag for tag, op in OPS.items()}
