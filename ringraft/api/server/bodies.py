"""The schemas of the work queue's requests, with the cluster's limits. ``verbs`` turns the bodies into commands."""

from __future__ import annotations

from dataclasses import replace

from ringraft.base import run_config
from ringraft.base.rfc3339 import TIME as TIME
from ringraft.base.schema import (
    ID,
    NODE_ID,
    Array,
    Boolean,
    Choice,
    Field,
    Integer,
    Map,
    Nullable,
    Number,
    Object,
    String,
)
from ringraft.requests import leases, work
from ringraft.requests.base import RequestSchema
from ringraft.requests.leases import GAMES, WORK_TYPES_MAX, Capabilities
from ringraft.requests.work import WAIT_S_MAX as WAIT_S_MAX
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


REGISTRATION = Object(
    {
        "node_id": Field(NODE_ID, required=True),
        "incarnation": Field(Integer(), "Increases by one at each start of the node.", required=True),
        "roles": Field(Array(Choice(("voter", "worker")), 2, 1), required=True),
        "work_types": Field(Nullable(Array(ID, WORK_TYPES_MAX)), "The work types that the node runs; null means all."),
        "capabilities": Field(Nullable(Capabilities.schema())),
        "games": Field(
            Nullable(Map(GAMES, WORK_TYPES_MAX, ID)),
            "The games that the node plays, by work type. An absent type means any game.",
        ),
        "allow_code": Field(Nullable(Boolean()), "Whether the node runs the uploaded code of registered games."),
        "allow_secrets": Field(run_config.ALLOWED_SECRETS, "The stored secrets that the node takes."),
        "secrets": Field(
            Nullable(Array(run_config.VARIABLE, run_config.MEMBERS_MAX)), "The names of the node's secrets."
        ),
        "addresses": Field(Nullable(Array(String(256, 1, what="host:port"), 16)), "The addresses of the node's API."),
        "version": Field(Nullable(String(64))),
        "cost_per_hour": Field(Nullable(Number(0, 1_000_000)), "The price of the node's machine in dollars."),
        "slots": Field(Nullable(Integer(1, 4096)), "How many items it runs at once. They share that price."),
    }
)
