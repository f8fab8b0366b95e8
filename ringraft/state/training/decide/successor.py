"""Passes the slot of a continuous self-play item on to the next item of its engine (see ``training.continuous``)."""

from __future__ import annotations

from ringraft.state.model import ASSIGNED, RUNNING, TOKENS_PER_ENTRY, Done, Rejected
from ringraft.state.queue.commands import Claim
from ringraft.state.queue.decide.item import check_token, item_event_data, lease_event_data, wrong_state
from ringraft.state.queue.decision import Decision, EntryContext, PendingEvent, decides
from ringraft.state.queue.records import ACTIVE, Grant, Item, KeyRecord
from ringraft.state.queue.scheduling.policy import FreeCapacity, is_drained, room_for
from ringraft.state.training import commands as ops
from ringraft.state.training.campaign_claim import CampaignItemFactory
from ringraft.state.training.campaigns import has_room_for_shape
from ringraft.state.training.continuous import is_continuous, why_other_engine
from ringraft.state.training.records import TrainingTables


@decides(ops.GrantSuccessor)
def grant_successor(tables: TrainingTables, op: ops.GrantSuccessor, at: EntryContext) -> Decision | Rejected:
    item = check_token(tables, op.work_id, op.token, op.holder, "renew")
    if isinstance(item, Rejected):
        return item
    if item.state is not RUNNING or item.has_exited or item.members or not is_continuous(tables, item):
        return wrong_state(item, "only a RUNNING item of continuous self-play has a successor, and only one")
    old = item.grant
    assert old is not None
    node_id = old.node_id.lower()
    if is_drained(tables, node_id) or room_for(tables, node_id) < 1 or at.grants >= TOKENS_PER_ENTRY:
        return Rejected("conflict", f"{old.node_id} may get no further item now")

    claim = Claim(old.node_id, None, 1, old.lease_ms, None)
    factory = CampaignItemFactory(tables, claim, at, FreeCapacity(tables, node_id, b""))
    following = _queued(tables, op.queued) if op.queued else _created(tables, item, factory)
    if following is None:
        return Rejected("conflict", f"the item that was to follow {op.work_id} is no longer due: ask again")
    if (why := why_other_engine(tables, item, following.spec.new)) is not None:
        return Rejected("conflict", f"{op.work_id} has no successor, because {why}")

    token = at.index * TOKENS_PER_ENTRY + at.grants
    grant = Grant(old.node_id, token, old.lease_ms, at.log_ms + old.lease_ms, at.wall_ms + old.lease_ms)
    spec = following.spec
    leased = following._replace(
        state=ASSIGNED, grant=grant, shared_gpus=item.shared_gpus, wake_log_ms=None, wake_wall_ms=None, wait=None
    )
    if item.gpu_name is not None and item.gpu_name[0] == old.token:
        leased = leased._replace(gpu_name=(token, item.gpu_name[1]))
    events: list[PendingEvent] = [("WORK_EXITED", lease_event_data(item.spec, old))]
    if factory.items:
        events.append(("WORK_ADDED", item_event_data(spec)))
    events.append(("WORK_CLAIMED", lease_event_data(spec, grant)))
    until_log_ms = at.log_ms + tables.limits.key_grace_ms
    return Decision(
        Done({"claimed": [spec.work_id], "tokens": [token]}),
        {item.spec.id: item._replace(exited_token=old.token), spec.id: leased},
        events,
        added=len(factory.items),
        grants=1,
        records=factory.records(),
        key_lifetime=KeyRecord("", "", b"", b"", until_log_ms=until_log_ms, leases=((spec.id, token),)),
    )


def _queued(tables: TrainingTables, work_id: str) -> Item | None:
    item = tables.item(work_id)
    return tables.bound_late(item) if item is not None and item.is_ready else None


def _created(tables: TrainingTables, item: Item, factory: CampaignItemFactory) -> Item | None:
    source = item.spec.campaign
    campaign = None if source is None else tables.campaigns.get(source.name)
    if source is None or campaign is None or campaign.state != ACTIVE:
        return None
    if len(tables.items) >= tables.limits.items_max or not has_room_for_shape(tables, campaign.order):
        return None
    return factory.create_successor(campaign, campaign.order.item_units or source.units)
