"""Checks the settings of a loop's league, and resolves the names of its members."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from ringraft.base.schema import Array, Checker, Fault, Field, String, shown
from ringraft.games.description import Description
from ringraft.games.loop_settings import MEMBER, NAMED_MEMBERS_MAX, LoopSettings
from ringraft.games.manifest import NO_OPPONENT
from ringraft.run_key import RunKey
from ringraft.state.payloads import sha256_of
from ringraft.state.tables import Tables
from ringraft.state.training.decide.agent_name import names_of
from ringraft.state.training.decide.file import is_kept_for_a_run
from ringraft.training import catalog
from ringraft.training.requests import model_names
from ringraft.training.requests.model_names import UnknownModel

FORMS: Final = "a run as GAME:NAME, or a model as GAME[:NAME]@N or by its name from 'ringraft elo name'"
MEMBERS_OR_NAMES: Final = Array(String(MEMBER.max_chars, 1, what=MEMBER.what), NAMED_MEMBERS_MAX)
_is_well_formed: Final = Checker(MEMBER).accepts


def taking_names(fields: Mapping[str, Field]) -> dict[str, Field]:
    """Let a request's members be any text, as the names of models are. ``checked`` refuses what is no name."""
    return {**fields, "league": replace(fields["league"], type=MEMBERS_OR_NAMES)}


def checked(
    tables: Tables,
    game: Description,
    key: str,
    settings: Mapping[str, Any],
    request: Mapping[str, Any],
    faults: list[Fault],
) -> dict[str, Any]:
    """Return ``settings`` with each member as an agent's name, a run's key or a model's hash.

    ``request`` has those of them that the user has just given. What is wrong is added to ``faults``.
    """
    given = LoopSettings.of(request).league_names
    if given and not game.opponent_types and game.source != catalog.EXECUTOR:
        why = NO_OPPONENT if game.source == catalog.BUNDLE else "a built-in game plays only itself; leave it out"
        faults += [Fault(f"/{name}", f"has no effect in {game.name}: {why}") for name in given]
        return dict(settings)
    if not settings.get("league"):
        return dict(settings)
    members = []
    for place, name in enumerate(settings["league"]):
        try:
            members.append(_member(tables, game, key, name))
        except UnknownModel as error:
            faults.append(Fault(f"/league/{place}", str(error)))
    return {**settings, "league": list(dict.fromkeys(members))}


def _member(tables: Tables, game: Description, key: str, name: str) -> str:
    """Raises UnknownModel."""
    variant = RunKey.of(key).variant
    if name in game.agents:
        return name
    if (model := sha256_of(name)) is not None:
        return _kept(tables, name, model)
    named = {given: agent for agent, given in names_of(tables, variant).items()}
    if name in named and model_names.key_of(tables, name, variant) is None:
        if (model := sha256_of(named[name])) is None:
            fix = "name the model alone, or give its SHA-256"
            raise UnknownModel(f"{shown(name)} is a model with its simulations, which a member cannot have; {fix}")
        return _kept(tables, name, model)
    if "@" in name:
        run, _, found = model_names.generation(tables, name, variant)
        _check_variant(name, run, variant)
        return _kept(tables, name, bytes.fromhex(found))
    followed = model_names.key_of(tables, name, variant)
    if followed == key:
        raise UnknownModel(f"{shown(name)} is this loop's own run, whose models its league has already; leave it out")
    if followed is not None:
        _check_variant(name, followed, variant)
        return followed
    if game.source == catalog.EXECUTOR and not RunKey.has_name(name) and _is_well_formed(name):
        return name  # A worker's own executor may have agents of any name.
    hint = catalog.hint(name, [*game.agents, *named], f"give one of {', '.join(game.agents)}, {FORMS}")
    ending = model_names.seeds_hint(tables, name, variant) or f"; {hint}"
    raise UnknownModel(f"{shown(name)} is no agent of {game.name}, no model and no run that has been started{ending}")


def _check_variant(name: str, run: str, variant: str) -> None:
    if (other := RunKey.of(run).variant) != variant:
        raise UnknownModel(f"{shown(name)} plays {other}, and this loop {variant}; name a run of {variant}")


def _kept(tables: Tables, name: str, model: bytes) -> str:
    """Any other model may have expired, and every item that got it would fail."""
    is_best = any(config.model == model for config in tables.configs.values())
    in_use = (record.league for name, record in tables.leagues.items() if not tables.loops[name].has_ended)
    is_member = any(member.agent == model.hex() for league in in_use for member in league.members)
    if not (is_best or is_member or model in tables.pins or is_kept_for_a_run(tables, model)):
        fix = f"if its file is still there, run 'ringraft data pin {model.hex()}' first"
        raise UnknownModel(f"{shown(name)} is no model that the cluster keeps; {fix}")
    return model.hex()
