"""The schemas of the work queue's requests, with the cluster's limits. ``verbs`` turns the bodies into commands."""

from __future__ import annotations

from dataclasses import replace

from ringraft.base.schema import (
    ID,
    NODE_ID,
    Array,
    Integer,
    Nullable,
    Number,
    String,
)
from ringraft.requests import leases, work
from ringraft.requests.base import RequestSchema
from ringraft.state.model import Limits


def item_schema(limits: Limits) -> RequestSchema:
    return work.NewWorkItem.schema(
        depends_on=Nullable(Array(ID, limits.depends_on_max)),
        excluded_nodes=Nullable(Array(NODE_ID, limits.excluded_nodes_max)),
    )


def claim_query(limits: Limits) -> RequestSchema:
    return leases.ClaimQuery.schema(max_items=Integer(1, limits.claim_items_max), lease_s=_lease_s(limits))


def _lease_s(limits: Limits) -> Number:
    return Number(limits.lease_min_ms / 1000, limits.lease_max_ms / 1000)


def bodies(limits: Limits) -> dict[str, RequestSchema]:
    """The body schema of each verb. A single add accepts unknown fields, which go into the item's config."""
    item = item_schema(limits)
    completion = leases.CompleteRequest.schema(spawn=Nullable(Array(item, limits.batch_items_max)), then=Nullable(item))
    max_items = Integer(1, limits.claim_items_max)
    return {
        "add": replace(item, open=True),
        "add_batch": work.NewWorkItems.schema(items=Array(item, limits.batch_items_max, 1)),
        "claim": leases.ClaimRequest.schema(max_items=Nullable(max_items), lease_s=Nullable(_lease_s(limits))),
        "start": leases.ByToken.schema(),
        "renew": leases.RenewRequest.schema(leases=Array(leases.LeaseRenewal.schema(), limits.node_leases_max)),
        "reclaim": leases.ReclaimRequest.schema(),
        "complete": completion,
        "complete_batch": leases.CompleteBatchRequest.schema(items=Array(completion, limits.batch_items_max, 1)),
        "fail": leases.FailRequest.schema(error=String(limits.error_chars_max)),
        "release": leases.ByToken.schema(),
        "checkpoint": leases.CheckpointRequest.schema(),
        "cancel": work.ItemSelection.schema(),
        "retry": work.ItemSelection.schema(),
        "priority": work.NewPriority.schema(),
        "local_refused": work.RefusedOfflineAdd.schema(),
    }
