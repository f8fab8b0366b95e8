"""The parties' weights: those that users set, and the factors that the leader computes. The default is 1."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Collection, Iterable
from statistics import fmean

from ringraft.bounds import WEIGHT_DEFAULT
from ringraft.scheduling.work import KIND, SOURCE, SUBMITTER, Party
from ringraft.state.queue.scheduling.policy import share_of, weight_of
from ringraft.state.records import CAMPAIGN_SOURCE
from ringraft.state.tables import Tables


def set_weight_of(tables: Tables, party: Party) -> float:
    """Return the weight that users have set."""
    name = party[-1]
    if len(party) == SUBMITTER:
        return (share_of(tables, name, "weight") or WEIGHT_DEFAULT) / WEIGHT_DEFAULT
    if len(party) == SOURCE:
        is_campaign = name.startswith(CAMPAIGN_SOURCE)
        campaign = tables.campaigns.get(name.removeprefix(CAMPAIGN_SOURCE)) if is_campaign else None
        return 1 if campaign is None else campaign.order.share / WEIGHT_DEFAULT
    work_type, _, variant = name.partition("/")
    keys = (("type", work_type), ("config", variant))
    return math.prod(tables.weights[key].weight / WEIGHT_DEFAULT for key in keys if key in tables.weights)


def weights_of(tables: Tables, sources: Iterable[Party]) -> dict[Party, float]:
    """Return the weight in force of these parties and of those above them.

    The leader's computed factors only divide what the variants without a set weight get together. A variant that
    is too new to have any counts as their mean. The same holds for the work types of ``campaign.mix_*``.
    """
    weights: dict[Party, float] = {}
    with_factors: defaultdict[Party, list[Party]] = defaultdict(list)
    for source in sources:
        submitter, kind = source[:SUBMITTER], source[:KIND]
        weights[source] = set_weight_of(tables, source)
        if kind in weights:
            continue
        weights[submitter], weights[kind] = set_weight_of(tables, submitter), set_weight_of(tables, kind)
        work_type, _, variant = kind[-1].partition("/")
        if tables.factors and (variant or source[-1]):
            is_mixed = ("type", work_type) in tables.factors and ("type", work_type) not in tables.weights
            with_factors[submitter if is_mixed else (*submitter, work_type)].append(kind)
    for kinds in with_factors.values():
        computed = _computed_weights(tables, kinds)
        scale = sum(weights[kind] for kind in kinds) / sum(computed.values())
        weights |= {kind: scale * weight for kind, weight in computed.items()}
    return weights


def _computed_weights(tables: Tables, kinds: Collection[Party]) -> dict[Party, float]:
    """Multiply each work type's weight by its variant's: the set one, or its factor beside the other unset ones."""
    factors = {name: record.weight for (of, name), record in tables.factors.items() if of == "config"}
    mean_factor = fmean(factors.values()) if factors else WEIGHT_DEFAULT
    names = {kind: kind[-1].partition("/")[::2] for kind in kinds}
    unset = [
        factors.get(variant, mean_factor) for _, variant in names.values() if ("config", variant) not in tables.weights
    ]
    computed = {}
    for kind, (work_type, variant) in names.items():
        if (record := tables.weights.get(("config", variant))) is not None:
            of_variant = record.weight / WEIGHT_DEFAULT
        else:
            of_variant = factors.get(variant, mean_factor) / fmean(unset)
        computed[kind] = weight_of(tables, "type", work_type) * of_variant
    return computed
