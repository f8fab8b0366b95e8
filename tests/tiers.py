"""Which test files each form of ``bin/test`` runs, and in which order.

An entry is a file or a directory under ``tests/``. Where several entries match a file, the longest one decides. So
every file is in exactly one tier and one part, and a new file joins its directory's.
"""

from __future__ import annotations

import random
from collections.abc import Iterable, Mapping
from pathlib import Path

import pytest

TESTS = Path(__file__).parent

TIERS = {
    "default": (
        # Whatever is not listed below: mostly tests in one process or on a virtual clock.
        "",
        # The guarantees, on real processes and through real failovers.
        "chaos/test_disk_deaths.py", "integration/test_contract_keys.py",
        "integration/test_contract_minority.py", "integration/test_contract_reads.py",
        "integration/test_trainer_state.py", "node/test_lost_tail_process.py", "node/test_voters_process.py",
        "api/server/test_read_your_writes.py",
        # The checkers that judge the fault runs.
        "chaos/test_conservation.py", "chaos/test_linearizability.py",
        # What every user meets first: the queue's API, its commands, a game's file and a loop.
        "integration/test_contract_queue.py", "cli/work/test_work.py", "games/test_manifest.py",
        "api/training/test_loops.py",
    ),
    "rest": (
        # What surrounds the log, the queue and the worker.
        "api", "archive", "base", "cli", "client", "dashboard", "data", "duties", "fleet", "games", "gossip",
        "membership", "pools", "problems", "relay", "release", "rescue", "run", "tls", "training", "worker/bundles",
        "worker/files", "worker/games", "worker/process",
        # Whole clusters of real processes.
        "integration", "defences", "node/enrolment", "node/test_cluster_process.py", "worker/test_live.py",
        "compat/test_release.py",
        # A program in each of many situations. The default tier keeps the worker's guarantees and its crashes.
        "worker/test_short_items.py", "worker/attempt/test_input_checks.py",
        # Every crash point or mode in turn. The default tier has a smaller test of each of these subjects.
        "consensus/storage/test_wal_crash.py", "consensus/storage/test_wal_damage.py",
        "consensus/snapshot/test_install.py", "consensus/modes/test_every_mode.py", "compat/test_logs.py",
        "scheduling/test_choice_of_copies.py", "scheduling/test_promises.py", "scheduling/test_engines.py",
        "scheduling/test_cpu_stages.py",
        # Schedules that need many samples.
        "state/queue/scheduling/test_gangs.py", "state/queue/scheduling/test_fair_shares.py",
        "scheduling/test_machine_time.py", "scheduling/test_rules.py",
        "state/training/test_history_properties.py",
        "state/queue/test_failing_workers.py", "state/queue/scheduling/test_submitters.py", "state/test_old_logs.py",
        # The manual's commands against such a cluster.
        "docs/test_commands.py", "docs/test_python.py", "docs/test_renting.py",
        # Other programs: pip, Prometheus, and pytest itself.
        "test_wheel.py", "bin", "ops",
        # Searches that find more the longer they run, the modes other than raft, and tests of the test tools.
        "consensus/modes/test_bully.py", "consensus/modes/test_hybrid.py",
        "consensus/modes/test_election_model.py", "chaos",
    ),
    "long": (
        # Whole trainings and deployments. The tier before keeps a loop through a killed leader.
        "docs/test_training_pages.py", "fleet/test_rolling.py", "fleet/test_release.py",
        # Real clusters for rules that are also tested in one process.
        "integration/test_boards.py", "integration/test_branches.py", "integration/test_folding.py",
        "integration/test_hung_training.py", "integration/test_outliers.py", "integration/test_rollback.py",
        "integration/test_training_problems.py",
        # Rare surroundings: an engine at its limits, bad links, missing libraries, and users' frameworks.
        "integration/test_engine_limits.py", "relay/test_nat.py", "relay/test_thin_link.py", "node/test_libraries.py",
        "worker/test_frameworks.py", "worker/test_trainer_recipes.py", "gpu",
        # Searches that the stages sim and chaos of .ci/run repeat, and tests of the tools that those stages run.
        "properties", "chaos/test_sim_property.py", "chaos/test_sim_modes.py", "chaos/test_sim_commands.py",
        "chaos/test_live_run.py", "chaos/live/test_loopback.py", "chaos/live/test_netns.py", "test_sandbox.py",
        "chaos/test_sim_failpoints.py", "chaos/test_sim_error_detection.py", "chaos/test_sim_timeouts.py",
        "chaos/test_sim.py",
        # Whole clusters for one subject, which the tier before tests in one process or with a mock.
        "integration/test_object_store.py", "integration/test_own_game_dev.py", "integration/test_proxy.py",
        "integration/test_operators.py", "integration/test_reproduce.py", "integration/test_relay.py",
        "integration/test_duplicate_node_id.py", "integration/test_running_jobs.py", "cli/cluster/test_pool.py",
        "run/test_trial.py", "dashboard/test_run_pages.py",
        # The stage chaos of .ci/run also upgrades a cluster under load.
        "integration/test_upgrade.py",
        # Other tests once more: as an ordinary user, on a laptop, with generated requests, or with planted bugs.
        "worker/test_not_root.py", "cli/laptop/test_commands.py", "api/test_schemathesis.py", "chaos/test_mutants.py",
        # Whole loops for one feature. The tiers before keep the controller, its versions and its rollbacks.
        "api/training/test_safeguards.py", "api/training/test_league.py", "api/training/test_slow_machines.py",
        "api/training/test_deleted_files.py", "api/training/test_isolation.py", "api/training/test_groups.py",
        "api/training/test_points.py", "api/training/test_milestones.py", "api/training/test_lag.py",
        "dashboard/test_training_pages.py", "problems/test_advice.py", "integration/test_notify.py",
        "integration/test_own_game.py",
        # Whole clusters, hosts or pages in rare situations.
        "integration/test_small_disk.py", "integration/test_engine_tests.py", "integration/test_continuous.py",
        "integration/test_whole_run.py", "integration/test_handover.py", "integration/test_keeping_files.py",
        "integration/test_connections.py", "run/test_moved_jobs.py", "run/test_outage.py", "run/test_dev.py",
        "dashboard/test_true_work.py", "dashboard/test_true_runs.py", "cli/demo/test_processes.py",
        "fleet/test_onhost.py", "games/test_katago_example.py", "scheduling/test_combinations.py", "fuzz",
        "worker/games/test_check.py", "worker/files/test_artifact_packs.py", "tls/test_tls_cluster.py",
        "membership/conformance", "integration/test_contract_retention.py",
        # Whole clusters for one feature. The tiers before keep the contracts, backups, recoveries, files and loops.
        "integration/test_cmaes_failover.py", "integration/test_continuous_training.py", "integration/test_copies.py",
        "integration/test_datasets.py", "integration/test_delivered.py", "integration/test_engine_stops.py",
        "integration/test_membership_modes.py", "integration/test_overload.py", "integration/test_scheduler.py",
        "integration/test_shared_process.py", "integration/test_spans.py", "integration/test_timeouts.py",
        "integration/test_worker_cache.py", "integration/test_pool_providers.py", "integration/test_rented_job.py",
        "integration/test_contract_modes.py", "run/test_kept_files.py", "run/test_stored_secrets.py",
        "dashboard/test_engine_pages.py", "dashboard/test_league_page.py", "dashboard/test_long_run.py",
        "defences/test_datagrams.py", "cli/demo/test_machine.py", "cli/support/test_tables.py",
        # Many cases of one feature: endings, hardware, hosts, the games of a loop's items, and the benchmarks.
        "worker/test_endings.py", "worker/machine", "worker/games/test_rounds.py", "fleet/test_login.py",
        "fleet/test_update.py", "pools/test_real_faults.py", "api/training/test_engine_tests.py",
        "api/training/test_match_sizes.py", "api/training/test_match_workers.py", "api/training/test_full_items.py",
        "api/training/test_match_budget.py", "api/training/test_compared_losses.py", "api/training/test_engines.py",
        "api/training/test_runs_side_by_side.py", "api/training/test_trainer_plays.py", "training/builtin",
        "cli/training/test_points_compared.py", "training/planners/test_streams.py", "bench",
        # Older releases' programs and data. The tier before opens the last one's data, and replays its logs.
        "compat/test_three_voters.py", "compat/test_old_programs.py", "compat/test_repeated_requests.py",
        # Statistics over many simulated runs.
        "bench/test_circle.py", "bench/test_variants.py", "bench/test_verdicts.py",
    ),
}  # fmt: skip
"""``bin/test`` runs the default tier, and ``bin/test --rest`` the next. ``.ci/run`` runs both, and ``--long`` all."""

PARTS = {
    "core": ("",),
    "api": ("api", "defences", "fuzz"),
    "cluster": ("integration",),
    "commands": ("cli", "client", "dashboard", "docs", "tls", "test_wheel.py"),
    "faults": ("chaos",),
    "fleet": ("fleet",),
    "jobs": ("games", "run", "training", "worker"),
    "machines": ("node", "pools", "relay", "release", "integration/test_pool_providers.py"),
    "kubernetes": ("pools/kubernetes",),
    "gpus": ("integration/test_rented_gpus.py", "gpu"),
    "schedules": ("properties",),
    "simulator": ("chaos/test_sim_long.py",),
}
"""The parts of ``bin/test --long``. Each should end within 30 minutes on 2 cores."""

STARTED_FIRST = (
    "integration/test_upgrade.py", "compat", "cli/laptop", "test_house.py", "scheduling/test_combinations.py",
    "fleet/test_rolling.py", "run/test_cluster.py", "worker/test_not_root.py", "dashboard/test_dashboard.py",
    "release/test_bare_machine.py", "integration", "node", "state/queue/test_model_queue.py", "cli/demo", "worker",
)  # fmt: skip
"""The slowest files, in the order in which they start. One that started late would end the run on idle processors."""


def entry_of(file: Path, entries: Iterable[str]) -> str | None:
    """Return the longest entry that is this file or one of its directories."""
    if not file.is_relative_to(TESTS):
        return None
    parts = file.relative_to(TESTS).parts
    enclosing = {"/".join(parts[:count]) for count in range(len(parts) + 1)}
    return max(enclosing.intersection(entries), key=len, default=None)


def group_of(file: Path, groups: Mapping[str, Iterable[str]]) -> str | None:
    """Return the file's tier or part, or None if it is not under ``tests/``."""
    names = {entry: name for name, entries in groups.items() for entry in entries}
    entry = entry_of(file, names)
    return None if entry is None else names[entry]


def is_chosen(file: Path, config: pytest.Config) -> bool:
    """Whether the command line asks for this file. Paths and ``-k`` choose from all tiers."""
    option = config.option
    if option.part:
        return group_of(file, PARTS) == option.part
    if option.rest:
        return group_of(file, TIERS) == "rest"
    return bool(option.long or option.file_or_dir or option.keyword) or group_of(file, TIERS) == "default"


def ordered(items: list[pytest.Item], seed: int | None) -> list[pytest.Item]:
    """Put the slowest files first. With a seed, shuffle the files and the tests of each file instead.

    The order within a file depends only on the seed and the file, so a failure can be repeated with that file alone.
    """
    files: dict[Path, list[pytest.Item]] = {}
    for item in items:
        files.setdefault(item.path, []).append(item)
    order = list(files)
    if seed is None:
        order.sort(key=lambda file: (*STARTED_FIRST, None).index(entry_of(file, STARTED_FIRST)))
    else:
        random.Random(seed).shuffle(order)
        for file, tests in files.items():
            random.Random(f"{seed} {file.name}").shuffle(tests)
    return [item for file in order for item in files[file]]
