"""Campaign commands, and the accounting of a campaign's finished items.

``training.campaigns`` says which items a campaign wants, and where they are created.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from dataclasses import replace
from typing import Any

import msgpack

from ringraft.bounds import SHARE_MAX, UNITS_MAX, WINDOW_MAX
from ringraft.payloads.games import MatchConfig, MatchResult
from ringraft.state.legacy.campaigns import CAMPAIGN_FIXES_SINCE
from ringraft.state.matching import requirements_fault
from ringraft.state.model import Done, Rejected, WorkState
from ringraft.state.payloads import unpacked, unpacked_map
from ringraft.state.queue.decide.add import full
from ringraft.state.queue.decide.control import key_lifetime
from ringraft.state.queue.decide.failing_workers import after_repair
from ringraft.state.queue.decide.item import cancelled
from ringraft.state.queue.decision import Decision, EntryContext, PendingEvent, RecordId, decides
from ringraft.state.queue.records import ACTIVE, PAUSED, SEQS_PER_ENTRY, ClassKey, Item
from ringraft.state.training import commands as ops
from ringraft.state.training.campaign_workers import fails_alone
from ringraft.state.training.campaigns import class_of
from ringraft.state.training.continuous import games_counted
from ringraft.state.training.datasets import DATASETS_SINCE, games_of, key_of, source_of
from ringraft.state.training.equal_results import EQUAL_RESULTS_SINCE, EqualResults
from ringraft.state.training.games import GAMES_SINCE, game_of
from ringraft.state.training.loops import LOOPS_SINCE, TRAINER_PLAYS_SINCE
from ringraft.state.training.match_counts import (
    COUNTS,
    CRASHES_SINCE,
    MATCH_DETAILS_SINCE,
    distinct_of,
    is_crash,
    players_in,
    read_rotations,
    read_shared,
    sum_rotations,
    sum_shared,
    void_games,
)
from ringraft.state.training.outliers import OUTLIERS_SINCE
from ringraft.state.training.plans import TESTS_SINCE
from ringraft.state.training.records import (
    CANCELLED,
    DONE,
    CampaignOrder,
    CampaignRecord,
    MatchDetails,
    MatchOutcome,
    TallyRecord,
    TrainingTables,
)
from ringraft.state.training.results import game_files, games_played, trained_model, wants_more_games

MILLION = 1_000_000
"""The scale of SPRT error probabilities."""


WORKERS_MAX = 128
"""The most workers whose games a sequential test keeps apart. Those of the one that played longest ago then stay in."""

WAITING_MAX = 1000
"""The most outcomes that wait for an earlier item. Further ones push the oldest of them into the count."""

ERROR_CHARS_MAX = 200
"""Length of the error excerpt stored with a campaign. The item has the full text."""

SELFPLAY_TYPE = "selfplay"
"""The work type whose completed items supply new games to training campaigns."""


@decides(ops.CreateCampaign)
def create(
    tables: TrainingTables, op: ops.CreateCampaign, at: EntryContext, beside: Decision | None = None
) -> Decision | Rejected:
    """``beside`` creates another campaign in the same command."""
    fault = order_fault(tables, op.order)
    if fault is not None:
        return fault
    created_seq = at.index * SEQS_PER_ENTRY + at.added
    campaign_id = op.campaign_id if op.campaign_id is not None else f"k{at.index:x}-{at.added:x}"
    name = campaign_id.lower()
    existing = tables.campaigns.get(name)
    # A failed loop creates its campaigns again when it is resumed.
    if existing is not None and not (existing.has_ended and op.order.loop):
        if existing.order == op.order and not existing.has_ended:
            return Decision(Done({"status": "exists", "campaign_id": existing.campaign_id}))
        return Rejected("conflict", f"a different campaign is already named {campaign_id}: choose another name")
    limit, dropped = tables.limits.campaigns_max, None
    others = {key: one for (kind, key), one in beside.records.items() if kind == "campaign"} if beside else {}
    count = len(tables.campaigns) + sum(
        -1 if one is None else key not in tables.campaigns for key, one in others.items()
    )
    if count >= limit and existing is None:
        dropped = _oldest_ended(tables, others)
        if dropped is None:
            return full("campaigns_max", limit, "campaigns that have not ended")
    key = class_of(op.order)
    if key not in tables.classes and len(tables.classes) + bool(others) >= tables.limits.classes_max:
        return full("classes_max", tables.limits.classes_max, "classes of live items and campaigns")
    order = op.order
    record = CampaignRecord(campaign_id, created_seq, order, ACTIVE, order.target, "", at.wall_ms, at.wall_ms, op.by)
    game = game_of(tables, order.work_type, order.class_key)
    if order.sprt is not None and game is not None and tables.version >= TESTS_SINCE:
        record = replace(record, game_version=game.version)
    tally = TallyRecord(campaign_id, spent=_initial_time(tables, key))
    if order.is_training:
        tally = replace(tally, fresh=min(games_of(tables, key_of(order)).totals.games, UNITS_MAX))
    records: dict[RecordId, Any] = {("campaign", name): record, ("tally", name): tally}
    if dropped is not None:
        records[("campaign", dropped)] = records[("tally", dropped)] = None
    return Decision(
        Done({"status": "created", "campaign_id": campaign_id}),
        events=[("CAMPAIGN_CREATED", {"campaign_id": campaign_id, "work_type": order.work_type})],
        records=records,
        added=1,
        key_lifetime=key_lifetime(tables, at),
    )


def _oldest_ended(tables: TrainingTables, others: Container[str]) -> str | None:
    """The campaign to evict: the one that ended first and has no unfinished items."""
    ended = [
        (record.changed_wall_ms, record.born, name)
        for name, record in tables.campaigns.items()
        if record.has_ended and not tables.indexes.campaign_items.get(name) and name not in others
    ]
    return min(ended)[2] if ended else None


def _initial_time(tables: TrainingTables, key: ClassKey) -> int:
    """A new campaign's fair-share virtual time: the lowest among unfinished campaigns of its work type and variant."""
    spent = [
        tables.tallies[name].spent
        for name, record in tables.campaigns.items()
        if class_of(record.order) == key and not record.has_ended
    ]
    return min(spent, default=0)


def order_fault(tables: TrainingTables, order: CampaignOrder) -> Rejected | None:
    faults: list[tuple[str, str]] = []
    payload_max = tables.limits.payload_bytes_max

    def within(pointer: str, value: int | None, least: int, most: int) -> None:
        if value is not None and not least <= value <= most:
            faults.append((pointer, f"{value} is not from {least} to {most}"))

    within("/priority", order.priority, 0, 100)
    within("/share", order.share, 1, SHARE_MAX)
    within("/max_attempts", order.max_attempts, 1, 1 << 20)
    within("/timeout_s", order.timeout_ms, 1, UNITS_MAX)
    within("/target", order.target, 1, UNITS_MAX)
    within("/item_units", order.item_units, 1, tables.limits.campaign_units_max)
    games_min = 0 if order.loop and tables.version >= TRAINER_PLAYS_SINCE else 1
    within("/training/min_games", order.games, games_min, UNITS_MAX)
    within("/training/cooldown_s", order.cooldown_ms, 0, UNITS_MAX)
    within("/training/window", order.window, 1 if order.is_training else 0, WINDOW_MAX)
    within("/training/window_games", order.window_games, 0, UNITS_MAX)
    if len(order.config) > payload_max:
        faults.append(("/config", f"{len(order.config)} bytes; at most {payload_max} (payload_bytes_max)"))
    elif not _is_map(order.config):
        faults.append(("/config", "must be a map with string keys"))
    if order.is_training and not order.class_key:
        faults.append(("/config", "needs a board_type: a training campaign waits for the games of one config"))
    if order.sprt is not None and not _is_test(*order.sprt):
        faults.append(("/stop/sprt", "elo0 must be below elo1, and alpha and beta must be between 0 and 0.5"))
    why = requirements_fault(order.requirements) if order.requirements else None
    if why is not None:
        faults.append(("/requirements", why))
    return Rejected("invalid_field", faults[0][1], tuple(faults)) if faults else None


def _is_test(elo0: int, elo1: int, alpha: int, beta: int) -> bool:
    return elo0 < elo1 and 0 < min(alpha, beta) and max(alpha, beta) < MILLION // 2


def _is_map(packed: bytes) -> bool:
    try:
        found = msgpack.unpackb(packed, strict_map_key=False)
    except (ValueError, TypeError, RecursionError, msgpack.exceptions.UnpackException):
        return False
    return isinstance(found, dict) and all(isinstance(name, str) for name in found)


@decides(ops.PauseCampaign)
def pause(tables: TrainingTables, op: ops.PauseCampaign, at: EntryContext) -> Decision | Rejected:
    return _set_state(tables, op.campaign_id, at, PAUSED, "paused", "by request")


@decides(ops.ResumeCampaign)
def resume(tables: TrainingTables, op: ops.ResumeCampaign, at: EntryContext) -> Decision | Rejected:
    decision = _set_state(tables, op.campaign_id, at, ACTIVE, "resumed", "")
    if isinstance(decision, Decision) and decision.records:
        decision.records = {**decision.records, **after_repair(tables, [op.campaign_id.lower()])}
    return decision


def _set_state(
    tables: TrainingTables, campaign_id: str, at: EntryContext, state: str, status: str, why: str
) -> Decision | Rejected:
    campaign = _open_campaign(tables, campaign_id)
    if isinstance(campaign, Rejected):
        return campaign
    answer = Done({"status": status, "campaign_id": campaign.campaign_id})
    if campaign.state == state:
        return Decision(answer, key_lifetime=key_lifetime(tables, at))
    name = campaign_id.lower()
    return Decision(
        answer,
        events=[(f"CAMPAIGN_{status.upper()}", {"campaign_id": campaign.campaign_id})],
        records={
            ("campaign", name): replace(campaign, state=state, why=why, changed_wall_ms=at.wall_ms),
            # Reset the count of consecutive failures, or the campaign would pause again at once.
            ("tally", name): replace(tables.tallies[name], failures=0),
        },
        key_lifetime=key_lifetime(tables, at),
    )


@decides(ops.SetTarget)
def set_target(tables: TrainingTables, op: ops.SetTarget, at: EntryContext) -> Decision | Rejected:
    campaign = _open_campaign(tables, op.campaign_id)
    if isinstance(campaign, Rejected):
        return campaign
    if op.target is not None and not 1 <= op.target <= UNITS_MAX:
        message = f"the target must be from 1 to {UNITS_MAX} or null, not {op.target}"
        return Rejected("invalid_field", message, (("/target", message),))
    name = op.campaign_id.lower()
    changed = replace(campaign, target=op.target, changed_wall_ms=at.wall_ms)
    changed, events = _settled(changed, tables.tallies[name], at)
    emitted: PendingEvent = ("CAMPAIGN_TARGET_CHANGED", {"campaign_id": campaign.campaign_id, "target": op.target})
    return Decision(
        Done({"status": "set", "campaign_id": campaign.campaign_id}),
        events=[emitted, *events],
        records={("campaign", name): changed},
        key_lifetime=key_lifetime(tables, at),
    )


@decides(ops.EndCampaign)
def end(tables: TrainingTables, op: ops.EndCampaign, at: EntryContext) -> Decision | Rejected:
    campaign = _open_campaign(tables, op.campaign_id)
    if isinstance(campaign, Rejected):
        return campaign
    if op.born is not None and op.born != campaign.born:
        return Rejected("conflict", f"{op.campaign_id} was replaced by a newer campaign of the same name")
    name = op.campaign_id.lower()
    state = CANCELLED if op.born is None else DONE
    ended = replace(campaign, state=state, why=op.why, changed_wall_ms=at.wall_ms)
    items: dict[str, Item | None] = {}
    events: list[PendingEvent] = [(f"CAMPAIGN_{state}", {"campaign_id": campaign.campaign_id, "why": op.why})]
    why = f"its campaign {campaign.campaign_id} has ended"
    live = [tables.items[work_id] for work_id in tables.indexes.campaign_items.get(name, ())]
    # Sort by age, because the index's order differs after a restore.
    for item in sorted(live, key=lambda one: one.spec.seq):
        if item.spec.campaign is not None and item.spec.campaign.born == campaign.born:
            items[item.spec.id], event = cancelled(item, at, tables.limits, why)
            events.append(event)
    return Decision(
        Done({"status": state.lower(), "campaign_id": campaign.campaign_id, "count": len(items)}),
        items,
        events,
        records={("campaign", name): ended},
        key_lifetime=key_lifetime(tables, at),
    )


def _open_campaign(tables: TrainingTables, campaign_id: str) -> CampaignRecord | Rejected:
    campaign = tables.campaigns.get(campaign_id.lower())
    if campaign is None:
        return Rejected("not_found", f"there is no campaign {campaign_id}")
    if campaign.has_ended:
        members = {"state": campaign.state}
        return Rejected("already_final", f"{campaign.campaign_id} is {campaign.state} already", members=members)
    if campaign.order.loop:
        message = f"{campaign.campaign_id} is a part of {campaign.order.loop}: use 'ringraft loop' to change that loop"
        return Rejected("conflict", message)
    return campaign


def _settled(
    campaign: CampaignRecord, tally: TallyRecord, at: EntryContext
) -> tuple[CampaignRecord, list[PendingEvent]]:
    """Mark the campaign as DONE if it has reached its target."""
    if campaign.has_ended or campaign.target is None or tally.done < campaign.target:
        return campaign, []
    done = replace(campaign, state=DONE, why="its target is reached", changed_wall_ms=at.wall_ms)
    return done, [("CAMPAIGN_DONE", {"campaign_id": campaign.campaign_id, "why": done.why})]


# -- accounting of finished items --------------------------------------------------------------------------------


def follow(tables: TrainingTables, changes: Sequence[tuple[Item, Item]], at: EntryContext) -> Decision:
    """Update campaigns after items became final or were retried. New items are counted when they are created."""
    counts = _Counts(tables, at)
    for old, new in changes:
        if new.state is WorkState.COMPLETED and old.end is None and new.spec.new.work_type == SELFPLAY_TYPE:
            counts.feed(new)
        if new.spec.minted is not None and (old.end is None) != (new.end is None):
            counts.count_state_change(new, *new.spec.minted)
    return counts.decision()


class _Counts:
    """Collects how finished or retried items change campaigns and their progress counters."""

    def __init__(self, tables: TrainingTables, at: EntryContext) -> None:
        self._tables = tables
        self._at = at
        self._tallies: dict[str, TallyRecord] = {}

    def count_state_change(self, item: Item, name: str, created_seq: int, units: int) -> None:
        """Count a campaign item that became final or was retried."""
        campaign, tally = self._tables.campaigns.get(name), self._tally(name)
        if campaign is None or tally is None or campaign.born != created_seq:
            return
        if item.end is None:
            self._tallies[name] = replace(tally, open=tally.open + units)
            return
        tally = replace(tally, open=tally.open - units)
        if item.state is WorkState.COMPLETED:
            games = games_counted(self._tables, item) if campaign.order.unit == "num_games" else None
            done, completed = tally.done + (units if games is None else min(games, UNITS_MAX)), tally.completed + 1
            newest_wall_ms = self._at.wall_ms
            tally = replace(tally, done=done, completed=completed, failures=0, newest_wall_ms=newest_wall_ms, error="")
            tally = replace(tally, fresh=max(0, tally.fresh - tally.taken), taken=0)
            if campaign.order.is_training and self._tables.version >= GAMES_SINCE:
                tally = replace(tally, error=_missing_model_warning(self._tables, item))
        elif item.state is WorkState.FAILED:
            error = (item.error or "")[:ERROR_CHARS_MAX] if self._tables.version >= CAMPAIGN_FIXES_SINCE else ""
            nodes = {node_id for node_id, _, _ in item.spec.retries.failures} if item.spec.retries else set()
            is_its_own = len(nodes) != 1 or not fails_alone(self._tables, campaign, min(nodes))
            tally = replace(tally, failed=tally.failed + 1, failures=tally.failures + is_its_own, error=error)
        if campaign.order.sprt is not None:
            tally = _with_ended_match(self._tables, campaign, tally, item, units)
        self._tallies[name] = tally

    def feed(self, item: Item) -> None:
        """Credit the games of a completed self-play item to the training campaigns of its variant."""
        names = self._tables.indexes.rules.get(item.spec.new.class_key)
        if not names:
            return
        games, new_files = _games_of(self._tables, item)
        for name in names:
            tally, order = self._tally(name), self._tables.campaigns[name].order
            assert tally is not None
            if source_of(self._tables, key_of(order)) != key_of(item.spec.new):
                continue
            if new_files and self._tables.version < DATASETS_SINCE:
                # The window counts items, not files. Otherwise an item with one file per game would evict its own
                # games.
                counts = (*(tally.file_counts or (1,) * len(tally.files)), len(new_files))[-order.window :]
                files = (*tally.files, *new_files)[-min(sum(counts), WINDOW_MAX) :]
                tally = replace(tally, files=files, file_counts=counts if max(counts) > 1 else ())
            self._tallies[name] = replace(tally, fresh=min(tally.fresh + games, UNITS_MAX))

    def _tally(self, name: str) -> TallyRecord | None:
        return self._tallies.get(name) or self._tables.tallies.get(name)

    def decision(self) -> Decision:
        """The accumulated changes, including the campaigns that end or pause as a result."""
        tables = self._tables
        events: list[PendingEvent] = []
        records: dict[RecordId, Any] = {
            ("tally", name): _with_due_outcomes(tables, tally) for name, tally in self._tallies.items()
        }
        for name, tally in self._tallies.items():
            campaign = tables.campaigns[name]
            changed, emitted = _settled(campaign, tally, self._at)
            failures_max = tables.limits.campaign_failures_max
            # A loop's campaigns stop when the loop fails.
            if campaign.state == ACTIVE and not (emitted or campaign.order.loop) and tally.failures >= failures_max:
                error = f" ({tally.error})" if tally.error else ""
                why = f"{tally.failures} of its items failed in a row{error}: look at them, then resume it"
                changed = replace(campaign, state=PAUSED, why=why, changed_wall_ms=self._at.wall_ms)
                emitted = [("CAMPAIGN_PAUSED", {"campaign_id": campaign.campaign_id, "why": why})]
            if changed is not campaign:
                records["campaign", name] = changed
            events += emitted
        return Decision(Done({}), events=events, records=records)


def _result_of(item: Item) -> dict[str, Any]:
    """The item's result; empty unless it is a map."""
    return unpacked_map(item.end.result) if item.end is not None else {}


def _missing_model_warning(tables: TrainingTables, training: Item) -> str:
    """A warning if a campaign's completed training produced no model to evaluate; otherwise empty."""
    assert training.end is not None
    if trained_model(unpacked(training.end.result), unpacked(training.end.artifacts)) is not None:
        return ""
    if tables.version >= LOOPS_SINCE and wants_more_games(unpacked(training.end.result)):
        return ""
    # Stored text: "judge" means evaluate, and "leave one artifact" means output exactly one file.
    return f"{training.spec.work_id} left no model to judge: leave one artifact, or name the model in the result"


def _count_in(result: dict[str, Any], name: str) -> int:
    value = result.get(name)
    return value if type(value) is int and 0 <= value <= UNITS_MAX else 0


def _games_of(tables: TrainingTables, item: Item) -> tuple[int, list[bytes]]:
    """The number of games that a self-play item played, and the SHA-256 of their files."""
    result = _result_of(item)
    if tables.version >= GAMES_SINCE and item.end is not None:
        files = game_files(result, unpacked(item.end.artifacts))
        return min(UNITS_MAX, games_played(result, unpacked(item.spec.new.config) if files else None)), files
    given = result.get("sha256")
    try:
        file = bytes.fromhex(given) if isinstance(given, str) and len(given) == 64 else None
    except ValueError:
        file = None
    return _count_in(result, "games"), [] if file is None else [file]


def _with_ended_match(
    tables: TrainingTables, campaign: CampaignRecord, tally: TallyRecord, item: Item, units: int
) -> TallyRecord:
    """Add an item's outcome to those that wait to be counted."""
    if tables.version < TESTS_SINCE:
        return _with_outcome(tables, tally, _outcome_of(tables, item, units))
    if campaign.has_ended and item.state is WorkState.CANCELLED:
        return replace(tally, waiting=())  # The test ends with the games that have decided it.
    waiting = sorted((*tally.waiting, _outcome_of(tables, item, units)), key=lambda outcome: outcome.seq)
    return replace(tally, waiting=tuple(waiting))


def _with_due_outcomes(tables: TrainingTables, tally: TallyRecord) -> TallyRecord:
    """Count outcomes in the order of their items. Short games end first, so the arrivals are no fair sample."""
    waiting = tally.waiting
    if not waiting:
        return tally
    live = tables.indexes.campaign_items.get(tally.campaign_id.lower(), ())
    oldest = min((tables.items[work_id].spec.seq for work_id in live), default=None)
    due = max(sum(oldest is None or outcome.seq < oldest for outcome in waiting), len(waiting) - WAITING_MAX)
    for outcome in waiting[:due]:
        tally = _with_outcome(tables, tally, outcome)
    return replace(tally, waiting=waiting[due:])


def _outcome_of(tables: TrainingTables, item: Item, units: int) -> MatchOutcome:
    """All games of an item that did not complete are void."""
    asked = MatchConfig.of(unpacked_map(item.spec.new.config)).num_games
    if item.state is not WorkState.COMPLETED or item.end is None:
        return MatchOutcome(item.spec.seq, void=void_games({}, 0, asked) or units)
    result = _result_of(item)
    wins, draws, losses = (_count_in(result, name) for name in COUNTS)
    outcome = MatchOutcome(
        item.spec.seq,
        node_id="" if item.grant is None else item.grant.node_id.lower(),
        wall_ms=item.end.wall_ms,
        counts=(wins, draws, losses),
        shared=read_shared(MatchResult.of(result).shared, draws) or (),
        void=void_games(result, wins + draws + losses, asked),
    )
    if tables.version < TESTS_SINCE:
        return outcome
    players = players_in(item.spec.new.class_key)
    if tables.version >= CRASHES_SINCE:
        crashes = sum(is_crash(entry.outcome, entry.reason) for entry in item.history)
        outcome = replace(outcome, void=outcome.void + players * crashes)
    rotations = read_rotations(result, players) or ()
    return replace(outcome, rotations=rotations, distinct=distinct_of(result, wins + draws + losses) or 0)


def _with_outcome(tables: TrainingTables, tally: TallyRecord, outcome: MatchOutcome) -> TallyRecord:
    name, (wins, draws, losses) = outcome.node_id, outcome.counts
    tally = replace(tally, wins=tally.wins + wins, draws=tally.draws + draws, losses=tally.losses + losses)
    if name and tables.version >= OUTLIERS_SINCE:
        before = next((one[2:] for one in tally.by_worker if one[0] == name), (0, 0, 0))
        own = name, outcome.wall_ms, before[0] + wins, before[1] + draws, before[2] + losses
        tally = replace(tally, by_worker=(*(one for one in tally.by_worker if one[0] != name), own)[-WORKERS_MAX:])
    if tables.version >= EQUAL_RESULTS_SINCE:
        equal = EqualResults(*tally.equal_results).join(EqualResults.of(outcome.counts))
        tally = replace(tally, equal_results=(*equal.counts, equal.items))
    if outcome.distinct:
        items, games, distinct = tally.repeats
        tally = replace(tally, repeats=(items + 1, games + sum(outcome.counts), distinct + outcome.distinct))
    return _with_details(tally, outcome) if tables.version >= MATCH_DETAILS_SINCE else tally


def _with_details(tally: TallyRecord, outcome: MatchOutcome) -> TallyRecord:
    """Add an outcome's shared draws, void games and pairs."""
    listed = {"", *(node_id for node_id, *_ in tally.by_worker)}
    details = {one.node_id: one for one in tally.details if one.node_id in listed}
    for owner in sorted({"", outcome.node_id}) if outcome.shared or outcome.void or outcome.rotations else ():
        before = details.get(owner, MatchDetails(owner))
        shared = sum_shared((before.shared, outcome.shared))
        rotations = sum_rotations((before.rotations, outcome.rotations))
        details[owner] = MatchDetails(owner, shared, before.void + outcome.void, rotations)
    return replace(tally, details=tuple(details.values()))
