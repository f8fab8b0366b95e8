"""The recent usage and the weights that ``work shares`` and ``work weights`` show."""

from __future__ import annotations

from collections import defaultdict

from ringraft.scheduling.snapshot import Snapshot
from ringraft.scheduling.weights import set_weight_of, weights_of
from ringraft.scheduling.work import KIND, SOURCE, Party, is_loop
from ringraft.state.records import ACTIVE, CAMPAIGN_SOURCE
from ringraft.state.tables import Tables


def recent_shares(snapshot: Snapshot, level: int) -> dict[Party, float]:
    """Return each party's part of its resource's recent usage. What it holds now counts for a moment."""
    used_ms: defaultdict[Party, float] = defaultdict(float, snapshot.census.held)
    for party, account in snapshot.memory.ledger.accounts.items():
        used_ms[party] += account.recent_ms
    parties = {*used_ms, *snapshot.census.weights}
    used = {party: used_ms[party] for party in parties if len(party) == level}
    totals: defaultdict[str, float] = defaultdict(float)
    for party, time_ms in used.items():
        totals[party[0]] += time_ms
    return {party: time_ms / totals[party[0]] for party, time_ms in used.items() if totals[party[0]]}


def weights_in_force(snapshot: Snapshot) -> dict[Party, float]:
    """Return the weights of all that have work or recent usage. A campaign also has work between two items."""
    tables = snapshot.tables
    recent = [party for party, part in recent_shares(snapshot, SOURCE).items() if round(part, 2)]
    sources = [party for party in snapshot.census.weights if len(party) == SOURCE]
    sources += (party for party in recent if _is_active(tables, party[-1]))
    idle = {party[:KIND]: set_weight_of(tables, party[:KIND]) for party in recent}
    return idle | dict(sorted(weights_of(tables, sources).items()))


def _is_active(tables: Tables, source: str) -> bool:
    """Return whether the source is a loop or a campaign that goes on."""
    record = tables.loops.get(source) if is_loop(source) else tables.campaigns.get(source.removeprefix(CAMPAIGN_SOURCE))
    return record is not None and record.state == ACTIVE
