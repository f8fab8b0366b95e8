"""Finds the workers whose builds differ from the others', if the user has not stated the signatures."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from ringraft.games.arguments import SIGNATURE_CHARS_MAX
from ringraft.games.builds import Builds
from ringraft.training.planners.steps import FinishedItem

ENTRIES_MAX: Final = 600
"""The most pairs of build and worker, so that the config stays small. Further workers are not compared."""

Seen = Mapping[str, Mapping[str, Sequence[str]]]
"""By build and signature, the workers that have reported it."""


def with_reported(seen: Seen, builds: Builds, items: Iterable[FinishedItem]) -> Seen:
    """Add each worker's first signature of each build."""
    merged = {name: {signature: [*workers] for signature, workers in own.items()} for name, own in seen.items()}
    entries = {(name, worker) for name, own in merged.items() for workers in own.values() for worker in workers}
    for item in items:
        reported = item.match_result.signatures
        for name in sorted(builds.keys() & reported.keys()) if isinstance(reported, Mapping) else ():
            if (name, item.node) not in entries and len(entries) < ENTRIES_MAX:
                entries.add((name, item.node))
                signature = str(reported[name])[:SIGNATURE_CHARS_MAX]
                merged.setdefault(name, {}).setdefault(signature, []).append(item.node)
    return merged


def usual(seen: Seen) -> dict[str, str]:
    """Return the signature that most workers have for each build."""
    return {name: max(sorted(own), key=lambda signature: len(own[signature])) for name, own in seen.items()}


def odd_workers(seen: Seen) -> dict[str, str]:
    """Return the workers with another signature than most, each with a sentence that says so."""
    expected = usual(seen)
    return {
        worker: f"the games of {worker} do not count: its build {name} has the signature {signature}, "
        f"and that of {own[expected[name]][0]} has {expected[name]}"
        for name, own in seen.items()
        for signature, workers in own.items()
        for worker in workers
        if signature != expected[name]
    }
