"""Routes that compare the experiments of a variant: their ratings by what each took, their settings, and matches."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from ringraft.api.server.route import Answer, Call, Consistency, Route
from ringraft.api.training import matches, setups
from ringraft.api.training.progress import AGE_DOC, lines_of
from ringraft.auth.principals import Role
from ringraft.base.schema import String
from ringraft.games.run_name import RUNS_COMPARED_MAX, without_seed
from ringraft.requests.runs import (
    RECENT_RUNS,
    ExperimentsQuery,
)
from ringraft.responses.ratings import Experiments
from ringraft.state.tables import Tables
from ringraft.training.history import compared_run, comparison, groups, losses
from ringraft.training.history.experiments import keys_of, name_of
from ringraft.training.history.progress import NAME_CHARS_MAX
from ringraft.training.requests import game_catalog, variants


async def compare(call: Call) -> Experiments:
    await call.node.replica.wait_archived()
    tables, query = call.node.replica.machine.tables, call.query_as(ExperimentsQuery)
    variant = variants.variant_of_runs(tables, query.config, query.names, variants.Use.READ)
    all_keys = keys_of(tables, variant)
    named = [key for name in query.names for key in _keys_of_name(tables, variant, name, all_keys)]
    keys = sorted(list(dict.fromkeys(named or _recent(all_keys)))[:RUNS_COMPARED_MAX])
    lines = await lines_of(call.node, variant, keys)
    runs = []
    for key, line in zip(keys, lines, strict=True):
        rated = await asyncio.to_thread(compared_run.rated_generation, line)
        record, config = await setups.config_of(call, key, line)
        game = game_catalog.of_config(tables, config)
        runs.append(compared_run.read_run(tables, key, line, record, config, game, rated, query.generation))
    verdict = await asyncio.to_thread(comparison.rate, runs)
    run_groups, group_verdict = await asyncio.to_thread(groups.compare, runs, query.generation)
    loss_names, loss_curves = await asyncio.to_thread(losses.compare, runs, query.loss)
    rows = [run.row for run in runs]
    newest_matches = await matches.MATCHES.newest(call, variant)
    comparison.mark_outdated_matches(newest_matches, rows)
    if group_verdict is None or group_verdict["state"] == "too_few":  # Otherwise that is shown in its place.
        comparison.mark_judged_matches(newest_matches, verdict, rows)
    return {
        "config": variant,
        "anchor": lines[0].ratings.anchor if lines else None,
        "ratings_age_s": lines[0].ratings_age_s if lines else 0,
        "verdict": verdict,
        "groups": run_groups,
        "group_verdict": group_verdict,
        "experiments": rows,
        "losses": loss_names,
        "loss_curves": loss_curves,
        "differences": comparison.differences(rows),
        "others": [name_of(key) for key in all_keys if key not in keys],
        "matches": newest_matches,
    }


def _keys_of_name(tables: Tables, variant: str, name: str, known: Sequence[str]) -> list[str]:
    """Return the run of that name, or else the runs that ``--seeds`` has made from it. Raises Problem."""
    runs = [key for key in known if without_seed(name_of(key)) == name]
    return runs if runs and name not in map(name_of, runs) else [variants.key_of_name(tables, variant, name)]


def _recent(known: Sequence[str]) -> list[str]:
    """Return the most recently active runs, each with its other seeds."""
    stems = dict.fromkeys(without_seed(name_of(key)) for key in known[:RECENT_RUNS])
    return [key for stem in stems for key in known if without_seed(name_of(key)) == stem]


def routes() -> list[Route]:
    return [
        Route("GET", "/training/experiments", compare, (Role.READER,), "Compare the runs of a game", "training",
              problems=("not_found", "rate_limited"), consistency=Consistency.STALE,
              doc="`elo` is the rating of `rated_generation`: the best model, or until that has rating games the "
                  "newest older one that has. `error` is half of its 95 % interval, and `difference` is its Elo over "
                  "`top`, the highest rated one, or null if the two are not comparable. `curve` has at most "
                  f"{compared_run.CURVE_POINTS_MAX} models with rating games, and what it took to get each; "
                  "`error_to_top` is the error of a model's difference from that of `top`. `hours` is the time in "
                  "which the run had an item on a machine. "
                  "`dollars` is null if none had `node.cost_per_hour`, and "
                  "leaves out `unpriced_share` of the items' time. `params` and `settings` are those that trained "
                  "`rated_generation`, and `differences` names those that differ. `others` are the runs left out. "
                  "The verdict has a `warning` if `params` differ that the game's matches may use. "
                  "It is about single models. `group_verdict` is about settings, and null unless one of the `groups` "
                  "has several runs, which differ only in their seed. A group's `results` are its runs' after "
                  "`generation`, and its `difference` is from the highest group. `versions` are those of the code. "
                  + AGE_DOC,
              query=ExperimentsQuery.schema(loss=String(NAME_CHARS_MAX)),
              answers=[Answer(200, "The runs, sorted by name.", Experiments)]),
        *matches.routes(),
    ]  # fmt: skip
