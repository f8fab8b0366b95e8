"""Legacy environment variables, and the settings that they map to."""

from __future__ import annotations

ALIASES: tuple[tuple[str, str], ...] = (
    ("WORK_POLL_INTERVAL", "node.work_poll_interval_s"),
    ("HEARTBEAT_INTERVAL", "membership.heartbeat_s"),
    ("PEER_TIMEOUT", "membership.peer_timeout_s"),
    ("RINGRIFT_NODE_ID", "node.node_id"),
    ("RINGRIFT_P2P_PORT", "node.port"),
    ("RINGRIFT_P2P_STATE_DIR", "node.data_dir"),
    ("RINGRIFT_P2P_HEARTBEAT_INTERVAL", "membership.heartbeat_s"),
    ("RINGRIFT_P2P_PEER_TIMEOUT", "membership.peer_timeout_s"),
    ("RINGRIFT_P2P_STARTUP_GRACE_PERIOD", "membership.startup_grace_s"),
    ("RINGRIFT_CLUSTER_AUTH_TOKEN", "auth.secret"),
    ("RINGRIFT_CLUSTER_AUTH_TOKEN_FILE", "auth.secret_file"),
    ("RINGRIFT_TRACE_GOSSIP", "gossip.trace"),
    ("GOSSIP_INTERVAL", "gossip.interval_s"),
    ("RINGRIFT_GOSSIP_INTERVAL", "gossip.interval_s"),
    ("RINGRIFT_GOSSIP_FANOUT_LEADER", "gossip.fanout"),
    ("RINGRIFT_GOSSIP_FANOUT_FOLLOWER", "gossip.fanout"),
    ("RINGRIFT_GOSSIP_MAX_SIZE", "gossip.message_bytes_max"),
    ("RINGRIFT_CONSENSUS_MODE", "consensus.mode"),
    ("RINGRIFT_P2P_LEADER_LEASE_DURATION", "consensus.lease_s"),
    ("RINGRIFT_P2P_ELECTION_TIMEOUT", "consensus.election_timeout_s"),
    ("RINGRIFT_MEMBERSHIP_MODE", "membership.mode"),
    ("P2P_NODE_ID", "node.node_id"),
    ("P2P_PORT", "node.port"),
    ("P2P_DATA_DIR", "node.data_dir"),
    ("P2P_LOG_LEVEL", "node.log_level"),
)
"""Pairs of a legacy variable and its setting. If two variables set the same setting, the later entry wins."""

SWITCHES: tuple[tuple[str, str, str], ...] = (
    ("RINGRIFT_RAFT_ENABLED", "consensus.mode", "raft"),
    ("RINGRIFT_SWIM_ENABLED", "membership.mode", "swim"),
)
"""Legacy on/off variables: the variable, its setting, and the value that "true" selects.

A variable that names the mode directly overrides these.
"""

NEEDED_BY: dict[str, tuple[str, ...]] = {
    "RINGRIFT_RAFT_ENABLED": ("raft", "hybrid"),
    "RINGRIFT_SWIM_ENABLED": ("swim", "hybrid"),
}
"""For each variable of ``SWITCHES``, the modes that conflict with turning it off."""

WITHOUT_EFFECT: tuple[str, ...] = ()
"""Legacy variables that are accepted with a warning and ignored."""
