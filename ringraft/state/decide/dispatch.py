"""Which function decides which command."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from ringraft.state import commands as ops
from ringraft.state import standing_commands as standing
from ringraft.state.decide import (
    add,
    audit,
    campaign,
    cancel,
    claim,
    config,
    control,
    credential,
    drain,
    factor,
    file,
    finish,
    game,
    limits,
    lock,
    node,
    node_limit,
    quarantine,
    schedule,
    share,
    time,
    voter,
)
from ringraft.state.model import Rejected
from ringraft.state.tables import At, Decision, Tables

Decider = Callable[[Tables, Any, At], Decision | Rejected]

DECIDERS: dict[type[Any], Decider] = {
    ops.Add: add.add,
    ops.AddBatch: add.add_batch,
    ops.Record: finish.record,
    ops.Claim: claim.claim,
    ops.Start: claim.start,
    ops.Renew: claim.renew,
    ops.Release: claim.release,
    ops.Complete: finish.complete,
    ops.Fail: finish.fail,
    ops.Cancel: cancel.cancel,
    ops.Retry: cancel.retry,
    ops.SetPriority: control.set_priority,
    ops.PauseType: control.pause_type,
    ops.ResumeType: control.resume_type,
    ops.SetWeights: control.set_weights,
    ops.SetShares: share.set_shares,
    ops.DrainNode: drain.drain,
    ops.UndrainNode: drain.undrain,
    ops.SetNodeLimits: node_limit.set_limits,
    ops.LiftQuarantine: quarantine.lift,
    ops.CreateToken: credential.create,
    ops.RevokeToken: credential.revoke,
    ops.Audit: audit.note,
    ops.ResetQueue: audit.reset_queue,
    ops.PinFile: file.pin,
    ops.UnpinFile: file.unpin,
    ops.LockRequest: lock.request,
    ops.LockRenew: lock.renew,
    ops.LockRelease: lock.release,
    ops.Tick: time.tick,
    ops.RegisterNode: node.register_node,
    ops.NodeStatus: node.node_status,
    ops.LocalRefused: node.local_refused,
    ops.Begin: node.begin,
    ops.Configure: limits.configure,
    ops.ChangeLimits: limits.change_limits,
    ops.SetMode: node.set_mode,
    ops.SetMembership: node.set_membership,
    ops.FormVoters: voter.form,
    ops.AnnounceVoter: voter.announce,
    ops.AdmitVoter: voter.admit,
    ops.AddLearner: voter.add_learner,
    ops.RemoveVoter: voter.remove,
    ops.Refound: voter.refound,
    standing.CreateCampaign: campaign.create,
    standing.PauseCampaign: campaign.pause,
    standing.ResumeCampaign: campaign.resume,
    standing.SetTarget: campaign.set_target,
    standing.EndCampaign: campaign.end,
    standing.PromoteModel: config.promote,
    standing.AddGame: game.add,
    standing.RemoveGame: game.remove,
    standing.HoldCampaigns: factor.hold,
    standing.SetFactors: factor.set_factors,
    standing.SetCurriculum: factor.set_curriculum,
    standing.CreateSchedule: schedule.create,
    standing.PauseSchedule: schedule.pause,
    standing.ResumeSchedule: schedule.resume,
    standing.DeleteSchedule: schedule.delete,
    standing.FireSchedule: schedule.fire,
    standing.RunSchedule: schedule.run,
}

KEYED = (
    *(ops.Add, ops.AddBatch, ops.Record, ops.Claim, ops.Cancel, ops.Retry),
    *(ops.SetPriority, ops.PauseType, ops.ResumeType, ops.SetWeights, ops.SetShares, ops.SetNodeLimits),
    *(ops.LiftQuarantine, ops.DrainNode, ops.UndrainNode, ops.CreateToken, ops.RevokeToken, ops.ChangeLimits),
    *(ops.PinFile, ops.UnpinFile),
    *(ops.LockRequest, ops.LockRelease),
    *(op for op in standing.STANDING if op not in (standing.HoldCampaigns, standing.SetFactors, standing.FireSchedule)),
)
"""The verbs that remember an idempotency key; the others are idempotent by their token."""
