"""Schemas of the work queue's request bodies. ``verbs`` turns validated bodies into commands."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from ringraft.api.server import rfc3339
from ringraft.base import run_config
from ringraft.base.endings import ERROR_CHARS_MAX
from ringraft.base.git_commit import GIT
from ringraft.base.item_fields import (
    AMOUNT,
    ATTEMPTS,
    GPUS_MAX,
    GRACE_S,
    LABELS,
    REQUIREMENTS,
    TIMEOUT_S,
)
from ringraft.base.schema import (
    ID,
    NAME,
    NODE_ID,
    Anything,
    Array,
    Boolean,
    Choice,
    Fault,
    Field,
    Integer,
    Map,
    Nullable,
    Number,
    Object,
    String,
)
from ringraft.state.matching import MODELS_CHARS_MAX
from ringraft.state.model import AVOIDED_NODES_MAX, GANG_SIZE_MAX, HELD_ITEMS_MAX, WAITING_CHARS_MAX, Limits, WindowSize
from ringraft.state.queue.decide.checkpoint import CHECKPOINT_FILES_MAX
from ringraft.state.training.datasets import COUNT_MAX, WINDOW_FILES_MAX
from ringraft.state.training.decide.dataset import STATE_FILES_MAX

WAIT_S_MAX = 60
WORK_TYPES_MAX = 64
DETAIL_CHARS_MAX = 65_536
PACES_MAX = 64
GAMES_MAX = 256


SET_BY_CLUSTER: Mapping[str, str] = {
    name: "is set by the cluster; leave it out"
    for name in (
        "state",
        "attempt",
        "parent",
        "created_at",
        "started_at",
        "finished_at",
        "lease",
        "progress",
        "result",
        "error",
        "artifacts",
        "history",
    )
}
"""Fields of a work item that a client cannot set."""

ANY_OBJECT = Object({}, open=True)
TIME = String(rfc3339.TEXT_CHARS_MAX, 1, what="an RFC 3339 timestamp", format="date-time", parse=rfc3339.wall_ms)
GAMES = Array(NAME, GAMES_MAX)
GPU = Object(
    {
        "name": Field(NAME, required=True),
        "vram_gb": Field(Nullable(AMOUNT), "Default: the nominal memory of this GPU model, if known."),
    }
)
CAPABILITIES = Object(
    {
        "gpus": Field(Nullable(Array(GPU, GPUS_MAX))),
        "cpus": Field(Nullable(AMOUNT)),
        "memory_gb": Field(Nullable(AMOUNT)),
        "labels": Field(Nullable(LABELS)),
    }
)


@dataclass(frozen=True, slots=True)
class Token(Integer):
    """The schema of a lease's fencing token. A missing token has its own error code."""

    def explain(self, value: object, pointer: str, faults: list[Fault]) -> None:
        if value is None:
            faults.append(Fault(pointer, "is missing: send the token that the claim returned", "token_required"))
            return
        Integer.explain(self, value, pointer, faults)


TOKEN = Token()

GANG_TIMEOUT_S = 60
"""Default time for reserving a gang's workers."""

RERUN_OF = Object(
    {
        "work_id": Field(ID, "The earlier item.", required=True),
        "resume": Field(Nullable(Boolean()), "Begin with its checkpoint and progress. Default: false."),
    }
)
GANG = Object(
    {
        "size": Field(Integer(1, GANG_SIZE_MAX), "The number of workers needed at the same time.", required=True),
        "timeout_s": Field(
            Nullable(Number(1, 3600)),
            f"Seconds in which its reserved workers must claim it once all have room. Default: {GANG_TIMEOUT_S}.",
        ),
    }
)


SUSPECT = Object({"name": Field(String(255, 1), required=True), "sha256": Field(run_config.SHA256, required=True)})
CAUSE = Object(
    {
        "diverged": Field(String(ERROR_CHARS_MAX), "Which loss was not finite."),
        "file": Field(SUSPECT, "The file of its window that it may have failed on."),
    }
)
SAVE_FIELDS = {
    "serial": Field(Integer(1), "The save's sequence number within this attempt.", required=True),
    "files": Field(Array(String(64, 64, "^[0-9a-f]{64}$", "a SHA-256"), CHECKPOINT_FILES_MAX, 1), required=True),
    "bytes": Field(Integer(0), "The size of the saved files.", required=True),
}
CHECKPOINT = Object(
    {
        **SAVE_FIELDS,
        "replaces_newest": Field(Boolean(), "The attempt resumed from the save before the newest."),
        "written_ms": Field(Integer(0), "In a gang: the Unix time at which it was written."),
        "is_last": Field(Boolean(), "In a gang: it was written after SIGTERM."),
    }
)


WINDOW_FIELDS = {
    "window": Field(Integer(1, WINDOW_FILES_MAX), "The window is the newest whole items that hold this many files."),
    "window_games": Field(Integer(1, COUNT_MAX), "The window is the newest whole items that hold this many games."),
}
GAME_DATASET = Object(
    {"name": Field(Nullable(ID), "The run's name. Default: the run without a name."), **WINDOW_FIELDS}
)


def window_size(given: Mapping[str, Any]) -> WindowSize | None:
    """The size that ``WINDOW_FIELDS`` ask for. With both fields, the window holds both amounts."""
    size = (given.get("window_games", 0), 0, given.get("window", 0))
    return size if any(size) else None


def item_object(limits: Limits, *, is_open: bool) -> Object:
    """The schema of a submitted item. With ``is_open``, unknown fields are accepted and go into ``config``."""
    fields = {
        "work_type": Field(ID, "The work type that a worker must offer to run the item.", required=True),
        "config": Field(Nullable(ANY_OBJECT), "The executor's input."),
        "work_id": Field(Nullable(ID), "Unique, ignoring case. Default: a generated id."),
        "priority": Field(Nullable(Integer(0, 100)), "Higher runs first. Default: 50."),
        "max_attempts": Field(Nullable(ATTEMPTS), "Default: 3."),
        "timeout_s": Field(Nullable(TIMEOUT_S), "Maximum run time of one attempt."),
        "grace_s": Field(Nullable(GRACE_S), "Seconds between SIGTERM and SIGKILL when the item is stopped."),
        "depends_on": Field(Nullable(Array(ID, limits.depends_on_max)), "Items that must finish first.", refers=True),
        "on_dependency_failure": Field(Nullable(Choice(("cancel", "run", "wait"))), "Default: cancel."),
        "not_before": Field(Nullable(TIME), "The item is not leased before this time."),
        "requirements": Field(Nullable(REQUIREMENTS), "Resources that the node must have."),
        "target_node": Field(Nullable(NODE_ID), "Only this node may run the item."),
        "excluded_nodes": Field(
            Nullable(Array(NODE_ID, limits.excluded_nodes_max)), "These nodes may not run the item."
        ),
        "avoided_nodes": Field(
            Nullable(Array(NODE_ID, AVOIDED_NODES_MAX)),
            "These nodes get the item only if no other one takes it. It waits for busy ones as a retry does.",
        ),
        "rerun_of": Field(
            Nullable(RERUN_OF), "The finished item of the same work type and group that this one replaces."
        ),
        "workdir_git": Field(Nullable(GIT), "The `commit` of the item's code, and whether it `has_changes`."),
        "unique_key": Field(Nullable(NAME), "At most one unfinished item can have this key."),
        "group": Field(Nullable(NAME), "A name by which items can be listed and cancelled together."),
        "gang": Field(Nullable(GANG), "Run the item on several workers at once, all or none."),
        "game_dataset": Field(
            Nullable(GAME_DATASET),
            "The dataset that the item uses and adds to. A training's window is fixed when the item is added.",
            refers=True,
        ),
        "strict": Field(
            Nullable(Boolean()), "Reject the item instead of warning, for example if no node could run it.", refers=True
        ),
    }
    return Object(fields, open=is_open, refused=SET_BY_CLUSTER)


TRAINER_STATE = Object(
    {
        "files": Field(Array(String(64, 64, "^[0-9a-f]{64}$", "a SHA-256"), STATE_FILES_MAX, 1), required=True),
        "bytes": Field(Integer(0, COUNT_MAX), required=True),
    }
)


def _completion(limits: Limits) -> dict[str, Field]:
    item = item_object(limits, is_open=False)
    return {
        "work_id": Field(ID, required=True),
        "token": Field(TOKEN, "The token that the claim returned.", required=True, missing_code="token_required"),
        "result": Field(Anything(), "At most 64 KiB."),
        "artifacts": Field(Anything(), "The files that were produced, and their locations."),
        "spawn": Field(Nullable(Array(item, limits.batch_items_max)), "Items to add in the same log entry."),
        "then": Field(Nullable(item), "An item to add that runs after all the items in `spawn`."),
        "trainer_state": Field(
            Nullable(TRAINER_STATE), "The packed `{state}` of a training whose `game_dataset` has `has_state`."
        ),
    }


def _by_token(**more: Field) -> Object:
    return Object(
        {
            "work_id": Field(ID, required=True),
            "token": Field(TOKEN, "The token that the claim returned.", required=True, missing_code="token_required"),
            **more,
        }
    )


def _claim(limits: Limits) -> Object:
    lease_s = Number(limits.lease_min_ms / 1000, limits.lease_max_ms / 1000)
    return Object(
        {
            "node_id": Field(NODE_ID, "The node that will run the items.", required=True),
            "work_types": Field(Nullable(Array(ID, WORK_TYPES_MAX)), "Claim only these types. Default: all."),
            "max_items": Field(Nullable(Integer(1, limits.claim_items_max)), "Default: 1."),
            "lease_s": Field(Nullable(lease_s), "Lease duration without a renewal. Default: 30."),
            "wait_s": Field(Nullable(Number(0, WAIT_S_MAX)), "Seconds to wait for an item.", refers=True),
            "capabilities": Field(Nullable(CAPABILITIES), "The node's total resources. Default: the registered ones."),
            "games": Field(Nullable(GAMES), "Claim only these games. Default: those the node declared, or any."),
            "unit_s": Field(
                Nullable(Map(TIMEOUT_S, PACES_MAX, NAME)),
                "This node's seconds per unit of work, such as a game, by `TYPE/VARIANT`. Default: as measured.",
            ),
            "held": Field(
                Nullable(Array(ID, HELD_ITEMS_MAX)),
                "The items that the node still runs. If such a lease has expired, the claim is a `conflict`.",
            ),
        }
    )


def bodies(limits: Limits) -> dict[str, Object]:
    """The body schema of each verb, bounded by ``limits``."""
    completion = _completion(limits)
    exited = Field(Nullable(Boolean()), "True once the program has exited. Its CPUs, memory and GPUs are then free.")
    waiting = Field(Nullable(String(WAITING_CHARS_MAX)), "Why the worker cannot go on. An empty text clears it.")
    gpu_name = Field(
        Nullable(String(MODELS_CHARS_MAX)),
        "The model of the item's GPUs, or of each with ; between them. The worker's other GPUs then count as free.",
    )
    progress = Field(Anything(), "At most 64 KiB.")
    renewal = _by_token(progress=progress, has_exited=exited, waiting=waiting, gpu_name=gpu_name).fields
    choice = {"work_id": Field(ID, "One item."), "group": Field(NAME, "All items of this group.")}
    return {
        "add": item_object(limits, is_open=True),
        "add_batch": Object(
            {"items": Field(Array(item_object(limits, is_open=False), limits.batch_items_max, 1), required=True)}
        ),
        "claim": _claim(limits),
        "start": _by_token(),
        "renew": Object(
            {
                "node_id": Field(NODE_ID, required=True),
                "leases": Field(Array(Object(renewal), limits.node_leases_max), required=True),
            }
        ),
        "reclaim": _by_token(has_exited=exited),
        "complete": Object(completion),
        "complete_batch": Object(
            {"items": Field(Array(Object(completion), limits.batch_items_max, 1), required=True)}
        ),
        "fail": _by_token(
            error=Field(String(limits.error_chars_max), "A human-readable message.", required=True),
            retryable=Field(Nullable(Boolean()), "If false, the item fails permanently. Default: true."),
            cause=Field(CAUSE, "What the worker knows about a failed training. It shows among the run's problems."),
        ),
        "release": _by_token(),
        "checkpoint": _by_token(
            checkpoint=Field(Nullable(CHECKPOINT), "The checkpoint. Its files must be replicated already."),
            progress=Field(Anything(), "At most 64 KiB."),
            output=Field(Nullable(Object(SAVE_FIELDS)), "The output of all attempts, kept with the checkpoint."),
            partial_artifacts=Field(Anything(), "The files that a failed attempt has left, listed like artifacts."),
            hold_s=Field(
                Nullable(AMOUNT), "Seconds to delay the next attempt while a checkpoint is saved; 0 ends the delay."
            ),
        ),
        "cancel": Object(choice, one_of=("work_id", "group")),
        "retry": Object(choice, one_of=("work_id", "group")),
        "priority": Object(
            {**choice, "priority": Field(Integer(0, 100), "Higher runs first.", required=True)},
            one_of=("work_id", "group"),
        ),
        "local_refused": Object(
            {
                "node_id": Field(NODE_ID, "The node that stored the request while it had no quorum.", required=True),
                "verb": Field(ID, required=True),
                "key": Field(NAME, required=True),
                "code": Field(ID, required=True),
                "detail": Field(String(DETAIL_CHARS_MAX), required=True),
            }
        ),
    }  # fmt: skip


REGISTRATION = Object(
    {
        "node_id": Field(NODE_ID, required=True),
        "incarnation": Field(Integer(), "Increases by one at each start of the node.", required=True),
        "roles": Field(Array(Choice(("voter", "worker")), 2, 1), required=True),
        "work_types": Field(Nullable(Array(ID, WORK_TYPES_MAX)), "The work types that the node runs; null means all."),
        "capabilities": Field(Nullable(CAPABILITIES)),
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
