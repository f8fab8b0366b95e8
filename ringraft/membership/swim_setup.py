"""SWIM's timers, addresses and keys. Every node imports these, but only one that runs SWIM imports ``swim``."""

from __future__ import annotations

import hashlib
import hmac
from dataclasses import dataclass
from typing import NamedTuple

KEY_INFO = b"ringraft swim v1"
KEY_BYTES = 32
SUSPICION_MULT = 3


class SwimRefused(Exception):
    """SWIM cannot run as configured; the message names the setting."""


class SwimTimers(NamedTuple):
    """SWIM's timers, derived from the heartbeat interval, in ascending order."""

    gossip_s: float
    probe_timeout_s: float
    probe_s: float
    rejoin_s: float
    """Interval of attempts to join nodes that send heartbeats but are not in SWIM."""
    push_pull_s: float

    @classmethod
    def derive(cls, *, heartbeat_s: float, dead_s: float) -> SwimTimers:
        """Derive the timers. Raises ValueError, naming the settings, if they are inconsistent.

        A suspicion lasts at least 1.5 heartbeats, and longer in a large cluster. It must end before the heartbeat
        timeout, or SWIM would be the slower detector.
        """
        suspicion_s = SUSPICION_MULT * heartbeat_s / 2
        if suspicion_s >= dead_s:
            raise ValueError(
                f"membership.peer_timeout_s ({dead_s:g}) must exceed 1.5 × membership.heartbeat_s ({heartbeat_s:g}), "
                f"the shortest time for which SWIM suspects a node; raise it to {5 * heartbeat_s:g}"
            )
        timers = cls(heartbeat_s / 5, heartbeat_s / 4, heartbeat_s / 2, heartbeat_s, 15 * heartbeat_s)
        assert list(timers) == sorted(timers)
        return timers


@dataclass(frozen=True, slots=True)
class SwimEndpoint:
    """SWIM's addresses and encryption keys."""

    bind: str
    advertise: str | None
    keys: tuple[bytes, ...]
    """The first key encrypts, and all are accepted.

    Without keys nothing is encrypted, which is allowed only on loopback.
    """


def swim_key(secret: str) -> bytes:
    """Derive SWIM's key from the cluster secret: HKDF with SHA-256 (RFC 5869), without salt."""
    extracted = hmac.digest(bytes(hashlib.sha256().digest_size), secret.encode(), hashlib.sha256)
    return hmac.digest(extracted, KEY_INFO + b"\x01", hashlib.sha256)[:KEY_BYTES]
