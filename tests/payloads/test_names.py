"""Where the name of a payload's field must be a string, mypy cannot follow a rename. These tests do."""

import re
from pathlib import Path

import pytest

import ringraft
from ringraft.api.server.review import counts
from ringraft.api.work.campaigns import UNIT
from ringraft.duties.file_references import STAGE_INPUTS
from ringraft.games import arguments, builds, faults, manifest, points
from ringraft.items import run_config
from ringraft.payloads import games, job, plans
from ringraft.state.training import continuous
from ringraft.state.training.match_counts import COUNTS
from ringraft.training.catalog import FUNCTIONS
from ringraft.training.planners import cmaes, gauntlet, loop, spsa, tournament
from ringraft.training.planners.game import GAME_KEYS
from ringraft.worker.games.results import CONTRACT_KEYS, PLAYED_BY, UNPLAYED_GAMES, UNREAD_INPUTS

CONFIGS = {
    "selfplay": games.SelfplayConfig, "training": games.TrainingConfig, "evaluation": games.MatchConfig,
    "tournament": games.MatchConfig, "cmaes": games.FitnessConfig,
}  # fmt: skip
RESULTS = (games.SelfplayResult, games.TrainingResult, games.MatchResult, games.FitnessResult)
REPEATED = {"board_type", "num_players", "files_missing", "seats", "match"}
"""The fields of its config that a result repeats."""
OF_OTHER_CONFIGS = (
    "_excluded_nodes choices first_generation from games_from gate generation keep_settings plan played promoted "
    "requires_gpu resumed settings"
)
OF_OTHER_RESULTS = (
    "agents cancel code counts decision generation key ok opponents passed passes promote sha256 unread_inputs "
    "window_share"
)


def fields_of(*payloads):
    return {name for payload in payloads for name in payload.__struct_fields__}


def schemas_of(payload):
    """Return the names in the schemas of a stage's config, for built-in and for registered games."""
    work_types = [work_type for work_type, config in CONFIGS.items() if config is payload]
    return {
        name for each in work_types for name in FUNCTIONS[each].schema.fields | arguments.REGISTERED_STAGES[each].fields
    }


@pytest.mark.parametrize(
    ("payload", "unread", "not_given"),
    [
        (games.SelfplayConfig, "uct_c temperature_moves", ""),
        (
            games.TrainingConfig,
            "batch learning_rate engine hidden positions_max",
            "num_games state best_model files_missing is_default_window",
        ),
        (games.MatchConfig, "", ""),
        (games.FitnessConfig, "", ""),
    ],
)
def test_a_stage_s_schema_has_the_fields_of_its_config(payload, unread, not_given):
    """Only the built-in games read the ``unread`` fields, and no user gives those that are ``not_given``."""
    assert schemas_of(payload) - fields_of(payload) == set(unread.split())
    assert fields_of(payload) - schemas_of(payload) == set(not_given.split())


def test_the_schemas_of_plans_have_the_fields_of_their_config():
    given = {name for planner in (cmaes, gauntlet, loop, spsa, tournament) for name in planner.BODY.fields}
    assert fields_of(plans.PlanConfig) - given == {
        "planner",
        "loop",
        "search",
        "source",
        "trainer_plays",
        "baselines",
        "sides",
    }


def test_the_schema_of_a_build_has_the_fields_of_its_config():
    assert fields_of(games.BuildConfig) <= arguments.PLAN_BUILDS.type.of.fields.keys()


@pytest.mark.parametrize(
    ("names", "payloads"),
    [
        *((names, [CONFIGS[work_type]]) for work_type, names in arguments.INPUTS.items()),
        (arguments.MODEL_FIELDS, [games.ModelConfig, games.MatchConfig, plans.PlanConfig]),
        (STAGE_INPUTS, [games.TrainingConfig, games.MatchConfig]),
        ((builds.FIELD, *faults.SIDES), [games.MatchConfig]),
        ((builds.FIELD, *GAME_KEYS), [plans.PlanConfig]),
        ((UNIT, *continuous._OF_ONE_ITEM), [games.SelfplayConfig]),
        (run_config.CODE_FIELDS, [job.JobConfig]),
        ((*COUNTS, *counts.OUTCOMES, faults.FIELD, points.FIELD, manifest.CLOCK_SCALE), [games.MatchResult]),
        (CONTRACT_KEYS - {"window_share", UNREAD_INPUTS, PLAYED_BY, UNPLAYED_GAMES} - REPEATED, RESULTS),
    ],
)
def test_a_list_of_fields_has_only_those_of_its_payloads(names, payloads):
    assert set(names) - fields_of(*payloads) == set()


@pytest.mark.parametrize(
    ("variable", "payloads", "others"),
    [
        ("config", [*CONFIGS.values(), games.RecordedConfig, job.JobConfig, plans.PlanConfig], OF_OTHER_CONFIGS),
        ("result", [*RESULTS, plans.PlanResult], OF_OTHER_RESULTS),
        ("build", [games.BuildConfig], "bench bench_line files git"),
    ],
)
def test_a_string_key_of_a_payload_is_one_of_its_fields(variable, payloads, others):
    """``of`` cannot tell an absent field from a null, so such code uses the map. ``others`` are in no payload."""
    use = re.compile(
        rf'\b{variable}(?:"\]|\))?(?:\.get\(|\.pop\(|\[| \|=? \{{)"(\w+)"|"(\w+)" (?:not )?in [\w.]*\b{variable}\b'
    )
    allowed, root = fields_of(*payloads) | set(others.split()), Path(ringraft.__file__).parent
    packages = ["api", "client", "games", "items", "scheduling", "state", "training", "worker"]
    if variable != "result":  # A command's result is a response of the API.
        packages.append("cli")
    unknown = [
        f"{path.relative_to(root)}: {match[0]}"
        for package in packages
        for path in sorted((root / package).rglob("*.py"))
        for match in use.finditer(path.read_text())
        if (match[1] or match[2]) not in allowed
    ]
    assert not unknown, "\n".join(unknown)
