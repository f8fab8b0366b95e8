"""Maps the cluster-wide settings to the ``Limits`` record in the log.

These settings apply when a cluster is created. Later, ``POST /admin/config`` changes them for all nodes.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import fields
from typing import Any, Final

from ringraft.state.model import Limits

_RENAMED: Final = {
    "queue.retention_s": "retention_ms",
    "queue.key_grace_s": "key_grace_ms",
    "queue.backoff_base_s": "backoff_base_ms",
    "queue.backoff_cap_s": "backoff_cap_ms",
    "queue.quarantine_fast_s": "quarantine_fast_ms",
    "auth.reserve_model_imports": "opens_model_imports",
    "auth.open_jobs_to_readers": "opens_jobs_to_readers",
    "campaign.campaigns_max": "campaigns_max",
    "campaign.item_s": "campaign_item_ms",
    "campaign.first_units": "campaign_first_units",
    "campaign.units_max": "campaign_units_max",
    "campaign.failures_max": "campaign_failures_max",
    "campaign.training_games_min": "training_games_min",
    "campaign.training_cooldown_s": "training_cooldown_ms",
    "campaign.training_window": "training_window",
    "campaign.kept_states_max": "kept_states_max",
    "campaign.kept_states_per_doubling": "kept_states_per_doubling",
    "campaign.listed_files_max": "listed_files_max",
    "campaign.schedules_max": "schedules_max",
    "archive.fold_after_s": "archive_fold_after_ms",
    "archive.fold_earlier_after_s": "archive_fold_earlier_after_ms",
    "archive.retention_s": "archive_retention_ms",
    "archive.bytes_max": "archive_bytes_max",
    "lease.default_s": "lease_default_ms",
    "lease.min_s": "lease_min_ms",
    "lease.max_s": "lease_max_ms",
    "lease.locks_max": "locks_max",
    "lease.lock_min_s": "lock_ttl_min_ms",
    "lease.lock_max_s": "lock_ttl_max_ms",
}
_INVERTED: Final = "auth.reserve_model_imports"
"""Its limit says the opposite, because the log leaves out a 0."""
_UNLISTED: Final = {*_RENAMED.values(), "reserves_model_imports"}

LIMIT_OF: Final[Mapping[str, str]] = {
    **{f"queue.{one.name}": one.name for one in fields(Limits) if one.name not in _UNLISTED},
    **_RENAMED,
}
"""The field of ``Limits`` for each setting. Fields not listed above have the same name in ``queue``."""


def to_limit(key: str, value: Any) -> int:
    """Convert a setting's value to the integer that the replicated ``Limits`` stores; seconds become milliseconds."""
    if key == _INVERTED:
        return int(not value)
    return round(value * 1000) if _is_in_ms(key) else int(value)


def to_setting(limits: Limits, key: str) -> int | float:
    """Read the setting ``key`` from the replicated ``Limits``; milliseconds become seconds."""
    value: int = getattr(limits, LIMIT_OF[key])
    if key == _INVERTED:
        return int(not value)
    return value / 1000 if _is_in_ms(key) else value


def _is_in_ms(key: str) -> bool:
    return LIMIT_OF[key].endswith("_ms")
