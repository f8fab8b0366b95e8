"""The dataset that a request's path names."""

from __future__ import annotations

from ringraft.api.server.route import Call
from ringraft.auth.problems import Problem
from ringraft.base.schema import ID, ID_CHARS_MAX, Checker, Field, String
from ringraft.requests.runs import (
    RUN_DOC,
)
from ringraft.run_key import RunKey
from ringraft.state.records import DatasetRecord
from ringraft.training.requests import game_catalog, variants

NAMED = {"dataset": Field(String(256, 1), RUN_DOC)}
_is_id = Checker(ID).accepts


def key_of(call: Call) -> str:
    """The key of the dataset that the path names. Raises Problem."""
    tables, given = call.node.replica.machine.tables, call.params["dataset"]
    name, experiment = RunKey.split(given)
    if RunKey.has_name(given) and not _is_id(experiment):
        rule = f"use up to {ID_CHARS_MAX} letters, digits, dots, dashes and underscores"
        raise Problem("invalid_field", f"{experiment[:80]!r} is not a valid name of a run: {rule}")
    use = variants.Use.READ if call.request.method == "GET" else variants.Use.CHANGE
    key = variants.resolved(tables, given, variants.Use.CREATE if call.request.path.endswith("/import") else use)
    variant = RunKey.of(key).variant
    game = RunKey.of(name).board_type if variants.is_variant(tables, name) else name
    if key not in tables.datasets and variant not in tables.configs:
        found = variants.find_game(tables, game)
        if found is None:
            raise Problem("not_found", game_catalog.why_unknown(tables, game))
        if found.players and RunKey.of(key).players not in found.players:
            counts = " or ".join(map(str, found.players))
            raise Problem("not_found", f"{game} is for {counts} players, unlike {variant}")
    return key


def dataset_of(call: Call) -> DatasetRecord:
    """The dataset that the path names. That of a variant without games is empty. Raises Problem."""
    tables, key = call.node.replica.machine.tables, key_of(call)
    variant, experiment = RunKey.split(key)
    if experiment and key not in tables.datasets:
        ending = variants.missing_run_hint(tables, key)
        raise Problem("not_found", f"{variant} has no games under the name {experiment}{ending}")
    return tables.datasets.get(key) or DatasetRecord(key, 0)
