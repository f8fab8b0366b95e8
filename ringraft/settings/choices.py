"""Enumerations for the settings that take one of a few words."""

from __future__ import annotations

from enum import StrEnum


class NodeRole(StrEnum):
    """A voter replicates the log, and a worker runs items. A node can be both."""

    VOTER = "voter"
    WORKER = "worker"


class ConsensusMode(StrEnum):
    """The policy for choosing the leader.

    ``raft``: by Raft's election. ``bully``: the voter with the highest priority acquires a leader lease. ``hybrid``: by
    Raft's election, followed by a leadership transfer to the voter with the highest priority.
    """

    RAFT = "raft"
    BULLY = "bully"
    HYBRID = "hybrid"


class MembershipMode(StrEnum):
    """The failure detector: HTTP heartbeats, SWIM, or SWIM with heartbeats for the nodes that it cannot reach."""

    HTTP = "http"
    SWIM = "swim"
    HYBRID = "hybrid"


class RelayMode(StrEnum):
    """Whether a worker keeps a relay connection to a voter. ``auto``: only if no voter can connect to the worker."""

    AUTO = "auto"
    ALWAYS = "always"
    NEVER = "never"


class GroupUse(StrEnum):
    """Whether each item gets its own cgroup.

    ``auto``: only if cgroups are available. ``required``: the worker does not start without cgroups.
    """

    AUTO = "auto"
    REQUIRED = "required"
    NEVER = "never"


class Profile(StrEnum):
    """A named set of default timeouts: for a LAN, for a WAN, or as in the legacy orchestrator."""

    LAN = "lan"
    WAN = "wan"
    LEGACY = "legacy"


class LogLevel(StrEnum):
    """The level names of Python's ``logging``."""

    DEBUG = "DEBUG"
    INFO = "INFO"
    WARNING = "WARNING"
    ERROR = "ERROR"
