"""The problems of a training whose items run: it learns nothing, or wastes its games. Their subject is its dataset."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Final

from ringraft.bounds import WINDOW_FILES_MAX
from ringraft.games.outcomes import failures_text
from ringraft.problems.problem import ERROR, INFO, WARNING, Notice, Problem, Severity
from ringraft.requests.topics import page_of
from ringraft.responses.problem_kinds import Kind
from ringraft.state.records import ACTIVE, CANCELLED, FAILED, Health, LeagueMember, LoopRecord
from ringraft.state.tables import Tables
from ringraft.state.training.boards import game_of_variant, registered_name
from ringraft.state.training.datasets import default_size, games_of, key_of, listed, source_of, window_of
from ringraft.state.training.exclusions import filter_of, rules_of
from ringraft.state.training.failed_items import failures_view
from ringraft.state.training.health import GamesUse, health_of
from ringraft.state.training.stage_code import is_stage_unchanged
from ringraft.training.history.league import proven_fault
from ringraft.training.history.loops import run_or_id, settings_of

ENDED_SHOWN_MS: Final = 86_400_000
"""The problems of a loop that finished or failed stay this long, so that its owner sees them the next morning."""
WASTING_TRAININGS_MIN: Final = 3
"""Fewer trainings that missed games may follow an import or an outage of the trainer."""
TIMES_TRAINED_MAX: Final = 100
"""Chosen high, so that a trainer with ten epochs and a window of several generations gets no warning."""
FAILING_NOTICE_DELAY_S: Final = 300
"""A loop whose items all fail will soon fail too, and one message is enough for that."""
MEMBERS_NAMED_MAX: Final = 5
EXCLUDED_MIN: Final = 20
REPEATS_MIN: Final = 3
REPEATED_SHARE_MIN: Final = 1 / 3
"""A small game repeats by chance now and then."""
KILL_SHOWN_MS: Final = 86_400_000
WINDOW_FULL_SHARE: Final = 0.8
FILES_MEASURED: Final = 1000
"""The games of a file are the mean over this many of the newest files."""
READERS: Final = {"model": "selfplay", "league_opponent": "selfplay", "games": "training"}
"""The work type that should open each input. Matches open the others."""
CAMPAIGN_FLAGS: Final = {"num_games": "--min-games", "window_games": "--window-games"}
UNREAD: Final = {
    "model": "self-play never opened its model",
    "candidate": "a match never opened its candidate",
    "opponent": "a match never opened its opponent",
    "league_opponent": "self-play never opened its opponent",
    "games": "a training opened none of its games",
}


@dataclass(frozen=True, slots=True)
class Training:
    """A variant or an experiment that is being trained, or was until recently."""

    tables: Tables
    key: str
    loop: LoopRecord | None
    """Its unfinished loop, or else its newest. None if campaigns train it."""
    is_running: bool

    @property
    def health(self) -> Health:
        return health_of(self.tables.datasets.get(self.key))

    @property
    def game(self) -> str:
        """The dataset of its games, as the commands of ``ringraft dataset`` take it."""
        return source_of(self.tables, self.key)

    @property
    def version(self) -> int:
        """The current version of its game; 0 unless that is registered."""
        game = game_of_variant(self.tables, self.key)
        return 0 if game is None else game.version

    def still_runs(self, work_type: str, version: int) -> bool:
        """Return whether a stage is now as it was in this version of the game."""
        return is_stage_unchanged(self.tables, registered_name(self.tables, self.key), work_type, version, self.version)

    @property
    def window_games(self) -> int:
        """The games that a training would get now."""
        dataset = self.tables.datasets[self.key]
        return window_of(self.tables, dataset, dataset.window or default_size(self.tables)).totals.games

    def problem(
        self, kind: Kind, severity: Severity, title: str, cause: str, fix: str, since_ms: int | None = None, *keys: str
    ) -> Problem:
        notice = Notice("training", f"{self.key} {title}", tuple(f"{kind}:{self.key}:{one}" for one in keys))
        cause = f"{self.key} {title}: {cause}"
        return Problem(kind, self.key, severity, cause, fix, page_of("run", self.key), since_ms, notice)

    def setting(self, name: str, value: int | str) -> str:
        """How to change a setting, given by its name in a loop."""
        if self.loop is None:
            return f"create the training campaign anew with {CAMPAIGN_FLAGS[name]} {value}; see ringraft campaign list"
        if self.loop.has_ended:
            return f"give the next loop {name}={value}; see ringraft loop status {run_or_id(self.tables, self.loop)}"
        return f"ringraft loop set {run_or_id(self.tables, self.loop)} {name}={value}"


def trainings(tables: Tables) -> list[Training]:
    loops = sorted(tables.loops.values(), key=lambda one: (not one.has_ended, one.created_wall_ms))
    by_key = {
        key: Training(tables, key, loop, loop.state == ACTIVE)
        for key, loop in {one.key: one for one in loops}.items()
        if not loop.has_ended or (loop.state != CANCELLED and tables.wall_ms - loop.changed_wall_ms < ENDED_SHOWN_MS)
    }
    for one in tables.campaigns.values():
        key = key_of(one.order)
        if one.state == ACTIVE and key in tables.datasets and not (key in by_key and by_key[key].is_running):
            by_key[key] = Training(tables, key, None, True)
    return [by_key[key] for key in sorted(by_key)]


def of_training(tables: Tables) -> Iterator[Problem]:
    """The problems that the state shows."""
    checks = (
        _input_ignored, _diverged, _bad_file, _items_failing, _games_excluded, _games_repeat, _games_wasted,
        _games_worn_out, _engine_killed, _window_near_limit,
    )  # fmt: skip
    return filter(None, (check(one) for one in trainings(tables) for check in checks))


def _input_ignored(training: Training) -> Problem | None:
    unread = [
        one
        for one in training.health.unread
        if training.still_runs(READERS.get(one.subject, "evaluation"), one.game_version)
    ]
    if not unread:
        return None
    cause = ", and ".join(f"{UNREAD[one.subject]} ({one.work_id})" for one in unread)
    fix = f"correct the program, and add the game again; read ringraft work logs {unread[0].work_id}"
    since_ms, keys = min(one.since_wall_ms for one in unread), (f"{one.game_version}:{one.subject}" for one in unread)
    return training.problem(Kind.INPUT_IGNORED, ERROR, "ignores an input", cause, fix, since_ms, ":".join(keys))


def _diverged(training: Training) -> Problem | None:
    if (finding := training.health.diverged) is None:
        return None
    attempts = "1 attempt" if finding.count == 1 else f"{finding.count} attempts in a row"
    cause = f"{attempts}, the last of {finding.work_id}"
    fix = f"change a parameter, such as the learning rate; read ringraft work logs {finding.work_id}"
    problem = training.problem(Kind.TRAINING_DIVERGED, ERROR, "has diverged", cause, fix, finding.since_wall_ms)
    return replace(problem, quote=finding.subject)


def _bad_file(training: Training) -> Problem | None:
    excluded = {one.selection.file for one in rules_of(training.tables, source_of(training.tables, training.key))}
    if not training.health.suspects or (suspect := training.health.suspects[-1]).sha256 in excluded:
        return None
    cause = f"{suspect.work_id} may have failed on {suspect.name}, the file {suspect.sha256.hex()}"
    has_failed = training.loop is not None and training.loop.state == FAILED
    fix = f"if the file is damaged, {'resume the loop after' if has_failed else 'run'} ringraft dataset exclude "
    fix += f"{training.game} --file {suspect.sha256.hex()}"
    since_ms, key = suspect.since_wall_ms, suspect.sha256.hex()
    return training.problem(Kind.TRAINING_FAILS_ON_FILE, ERROR, "cannot train", cause, fix, since_ms, key)


def _items_failing(training: Training) -> Problem | None:
    """A loop that has failed is a problem by itself, and names its item."""
    if training.loop is None or training.loop.state == FAILED:
        return None
    rows = [row for row in failures_view(training.tables, training.loop) if row["recent_failed"]]
    if not rows:
        return None
    worst = rows[0]
    cause = ", ".join(failures_text(row, is_recent=True) for row in rows)
    fix = f"find the cause with ringraft work reproduce {worst['work_id']}"
    if not worst["is_lasting"]:
        if training.loop.has_ended:
            return None  # It has done its work without them.
        problem = training.problem(Kind.ITEMS_FAILING, INFO, "has failed items", cause, fix)
        return replace(problem, notice=None, quote=worst["error"])
    if any(row["is_lasting"] and row["stage"] != "train" for row in rows):
        fix = f"the games that survive are a biased sample, so {fix}"
    found = training.problem(Kind.ITEMS_FAILING, WARNING, "has failed items", cause, fix, None, training.loop.loop_id)
    notice = found.notice and found.notice._replace(after_s=FAILING_NOTICE_DELAY_S)
    return replace(found, notice=notice, quote=worst["error"])


def _games_excluded(training: Training) -> Problem | None:
    """An exclusion of the current version or the best model also covers every game that is played from now on."""
    tables, dataset = training.tables, training.tables.datasets.get(training.key)
    if not training.is_running or dataset is None or not (rules := rules_of(tables, training.key)):
        return None
    end, newest_ms = dataset.totals.items, max(one.wall_ms for one in rules)
    newest, covered = list(listed(tables, dataset, max(0, end - EXCLUDED_MIN), end)), filter_of(tables, dataset)
    if len(newest) < EXCLUDED_MIN or not all(one[1].wall_ms > newest_ms and covered.excludes(*one) for one in newest):
        return None
    cause = f"the last {EXCLUDED_MIN} self-play items were excluded as they arrived, so trainings get no new games"
    fix = f"include them again, or change the model or the code that plays; see ringraft dataset show {training.game}"
    return training.problem(Kind.GAMES_EXCLUDED, WARNING, "plays games that are excluded", cause, fix)


def _games_repeat(training: Training) -> Problem | None:
    health = training.health
    repeated, items = sum(health.repeats), len(health.repeats)
    if health.repeats_version != training.version or repeated < max(REPEATS_MIN, REPEATED_SHARE_MIN * items):
        return None
    cause = (
        f"{repeated} of the last {items} self-play items wrote the same files as an earlier one, and a trainer gets "
        f"each file once ({health.repeated_games:,} games so far)"
    )
    fix = f"seed the self-play program with {{seed}}, and add the game again; see ringraft dataset show {training.game}"
    return training.problem(Kind.GAMES_REPEAT, WARNING, "repeats its games", cause, fix)


def _games_wasted(training: Training) -> Problem | None:
    recent = [GamesUse(*one) for one in training.health.recent_use]
    use = GamesUse.of(recent)
    if sum(one.unused > 0 for one in recent) < WASTING_TRAININGS_MIN or not recent[-1].unused or use.unused <= use.used:
        return None
    window, between = training.window_games, max(one.unused + one.used for one in recent)
    cause = (
        f"over the last {len(recent)} trainings, {use.unused_share:.0%} of its games left the window of {window:,} "
        "without being trained on" + ("" if use.used else ", and no training gave a model")
    )
    fix = f"widen the window: {training.setting('window_games', 2 * max(between, window))}"
    if use.used and training.loop is not None and (order := training.loop.order) is not None:
        if window >= (order.train.games or 0):
            fix = f"hold self-play back with lead_games={window}, or {fix}"
    return training.problem(Kind.GAMES_WASTED, WARNING, "wastes its games", cause, fix)


def _games_worn_out(training: Training) -> Problem | None:
    recent = training.health.recent_use
    use = GamesUse.of(recent)
    times = use.times_trained
    if not training.is_running or len(recent) < WASTING_TRAININGS_MIN or times is None or times <= TIMES_TRAINED_MAX:
        return None
    games = -(-2 * use.trained // (len(recent) * TIMES_TRAINED_MAX))
    if games > training.window_games:  # Waiting for that many would waste games, and not spare the others.
        fix = f"make fewer passes over the window in each training; see ringraft dataset show {training.game}"
    else:
        order = training.loop and training.loop.order
        lead = f" lead_games={games}" if order and 0 < order.lead_games < games else ""
        fix = 'if a training reads only a part of its window, report that as in {"passes": 0.1}, or else '
        fix += f"train less often: {training.setting('num_games', games)}{lead}"
    cause = f"each game is trained on about {times:,.0f} times, so the model may learn them by heart"
    return training.problem(Kind.GAMES_WORN_OUT, WARNING, "wears its games out", cause, fix)


def _engine_killed(training: Training) -> Problem | None:
    engines = None if training.loop is None else training.tables.loop_usage[training.loop.loop_id].engines
    if engines is None or not engines.killed_item or training.tables.wall_ms - engines.killed_wall_ms > KILL_SHOWN_MS:
        return None
    cause = (
        f"self-play on {engines.killed_node} had not exited at the end of its grace_s, so finished games may be lost "
        f"({engines.killed:,} so far)"
    )
    fix = f"make it exit after SIGTERM, or raise selfplay.grace_s; read ringraft work logs {engines.killed_item}"
    return training.problem(Kind.ENGINE_KILLED, WARNING, "had an engine killed", cause, fix, engines.killed_wall_ms)


def _window_near_limit(training: Training) -> Problem | None:
    """The newest files tell how many a full window will have, long before it is full."""
    tables, dataset = training.tables, games_of(training.tables, training.key)
    if not training.is_running or dataset.totals.files < FILES_MEASURED:
        return None
    if training.loop is not None:
        games = settings_of(training.loop).window_games or 0
    else:
        games, _, _ = tables.datasets[training.key].window or default_size(tables)
    newest = window_of(tables, dataset, (0, 0, FILES_MEASURED)).totals
    if not newest.games or (files := games * newest.files // newest.games) <= WINDOW_FULL_SHARE * WINDOW_FILES_MAX:
        return None
    cause = f"{games:,} games take about {files:,} files, and a training gets only the newest {WINDOW_FILES_MAX:,}"
    fitting = max(1, int(WINDOW_FULL_SHARE * WINDOW_FILES_MAX) * newest.games // newest.files)
    fix = f"write more games into each file, or narrow the window: {training.setting('window_games', fitting)}"
    return training.problem(Kind.WINDOW_NEAR_LIMIT, WARNING, "nears the limit of files in a window", cause, fix)


def of_leagues(tables: Tables) -> Iterator[Problem]:
    """Yield a problem for each league that leaves out members, because the items against them fail."""
    for loop_id, record in tables.leagues.items():
        loop = tables.loops[loop_id]
        if loop.has_ended:
            continue
        names, failures = [], []
        for member in record.league.members:
            if (fault := proven_fault(tables, loop, member)) is not None:
                names.append(_name_of(member))
                failures.append(fault.newest)
        if not names:
            continue
        listed = ", ".join(names[:MEMBERS_NAMED_MAX])
        if len(names) > MEMBERS_NAMED_MAX:
            listed += f" and {len(names) - MEMBERS_NAMED_MAX} more"
        newest = max(failures, key=lambda failure: failure.log_ms)
        cause = f"its items fail against {listed}, and work against others"
        fix = f"correct the program, and add the game again; read ringraft work logs {newest.work_id}"
        training = Training(tables, loop.key, loop, is_running=True)
        problem = training.problem(Kind.OPPONENT_FAILS, WARNING, "leaves out opponents", cause, fix, None, loop_id)
        yield replace(problem, quote=newest.error)


def _name_of(member: LeagueMember) -> str:
    if member.run and member.generation:
        return f"{member.run}@{member.generation}"
    return member.agent
