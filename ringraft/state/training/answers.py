"""Training's answers to the queue. ``queue.questions`` says what each one means."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

from ringraft.run_key import RunKey
from ringraft.state.cluster.decide.secret import names_in
from ringraft.state.legacy import campaigns as legacy_campaigns
from ringraft.state.legacy import completion as legacy_completion
from ringraft.state.legacy import ids
from ringraft.state.model import OPTIONAL_MATCHES, FailureCause, NewItem, Purpose
from ringraft.state.payloads import unpacked_map
from ringraft.state.queue.commands import Claim, Complete
from ringraft.state.queue.decision import EntryContext, RecordId
from ringraft.state.queue.records import Item, ShapeKey, is_for_leader
from ringraft.state.queue.scheduling.kept import freed
from ringraft.state.queue.scheduling.offers import NO_CODE, NO_GAME, TOO_OLD
from ringraft.state.queue.scheduling.policy import FreeCapacity
from ringraft.state.queue.scheduling.run_items import NO_SECRET, why_no_secret
from ringraft.state.training import plans, timings
from ringraft.state.training.books import without_number
from ringraft.state.training.campaign_claim import CampaignItemFactory, could_create_item
from ringraft.state.training.campaign_workers import WorkTypes, campaign_shapes, yields_to_urgent
from ringraft.state.training.completion import TRAINING_TYPES, Completion
from ringraft.state.training.datasets import with_current_window, with_window
from ringraft.state.training.decide import cost, exclusion, health, play
from ringraft.state.training.decide.dataset import has_lost_state
from ringraft.state.training.decide.promotion import PLAN_TYPE
from ringraft.state.training.deletions import is_of_deleted_run
from ringraft.state.training.games import (
    game_of,
    game_refusal,
    is_same_request,
    is_too_old,
    registered_offer,
    requirements_of,
    state_holder,
    states_needed,
    with_game,
    with_late_game,
)
from ringraft.state.training.loops import CONTROLLER_SINCE, loop_of, purpose_of, with_leader
from ringraft.state.training.outliers import MATCH_TYPES, OUTLIER, is_outlier
from ringraft.state.training.records import TrainingTables
from ringraft.state.training.results import RATING_GAMES_SINCE
from ringraft.state.training.stage_code import code_of_item, code_of_stage

SHARED_VARIANTS_SINCE = 11


class Answers(TrainingTables):
    # These functions take the tables first, so they serve as methods without a further call.
    registered_offer = registered_offer
    requirements_of = requirements_of
    states_needed = states_needed
    state_holder = state_holder
    has_lost_state = has_lost_state
    is_of_deleted_run = is_of_deleted_run
    charge_copies = cost.charge_copies
    time_beaten = timings.time_beaten

    def bound(self, new: NewItem, parent: Item | None) -> NewItem:
        if self.games:
            new = with_game(self, new, plans.inherited_version(new, parent))
        if new.window is not None:
            new = with_window(self, new)
        return plans.with_version(self, with_leader(self, new), parent) if new.work_type == PLAN_TYPE else new

    def bound_late(self, item: Item) -> Item:
        if self.games or item.spec.retries is not None or item.spec.new.game is not None:
            item = with_late_game(self, freed(item))
        return item if item.spec.new.span is None else with_current_window(self, item)

    def is_same_request(self, stored: NewItem, asked: NewItem) -> bool:
        stored = without_number(self, stored, asked)
        if stored.game_version:
            stored = replace(stored, game_version=0)
        return is_same_request(self, stored, asked if stored.origin is None else with_leader(self, asked))

    def may_outgrow(self, group: str, parent: str | None) -> bool:
        # A quick loop or a long test finishes more items than the limit within their retention.
        if self.version >= plans.TESTS_SINCE and parent is not None and (step := self.item(parent)) is not None:
            if is_for_leader(step.spec) and group in (step.spec.work_id, step.spec.new.group):
                return True
        return group in self.loops and self.loops[group].step == parent

    def refusal(self, shape: ShapeKey, node_id: str, offer: bytes) -> str | None:
        if self.outliers and shape.work_type in MATCH_TYPES and is_outlier(self, node_id):
            return OUTLIER
        if offer and (why := game_refusal(self, shape, offer)) is not None:
            return why
        return TOO_OLD if self.games and is_too_old(self, shape, node_id) else None

    def why_refused(self, shape: ShapeKey, workers: int, reasons: Mapping[str, int]) -> str | None:
        game = RunKey.of(shape.variant).board_type
        if NO_CODE in reasons and reasons.keys() <= {NO_CODE, NO_GAME, "work_type"}:
            message = f"none of the {workers} registered workers runs the code of game {game}"
            return f"{message} (worker.allow_code is off)"
        if NO_SECRET in reasons and reasons.keys() <= {NO_SECRET, NO_CODE, NO_GAME, "work_type"}:
            if game_of(self, shape.work_type, shape.variant) is not None:
                names = " and ".join(names_in(requirements_of(self, shape)))
                return why_no_secret(names, self.version)
        if NO_GAME in reasons and reasons.keys() <= {NO_GAME, "work_type"} and shape.variant:
            return f"none of the {workers} registered workers offers {shape.work_type} for game {game}"
        return None

    def item_maker(self, op: Claim, at: EntryContext, spare: FreeCapacity) -> CampaignItemFactory | None:
        if not self.campaigns and not op.skipped_variants:
            return None
        factory = legacy_campaigns.FACTORIES.get(self.version, CampaignItemFactory)
        return factory(self, op, at, spare)

    def could_make_item(self, op: Claim, spare: FreeCapacity) -> bool:
        if not self.campaigns or legacy_campaigns.holds_every_campaign(self):
            return False
        return could_create_item(self, op, spare)

    def shapes_on_demand(self, work_types: WorkTypes, spare: FreeCapacity) -> Iterable[tuple[ShapeKey, int]]:
        return campaign_shapes(self, work_types, spare) if self.campaigns else ()

    def yields_to(self, item: Item, shape: ShapeKey) -> bool:
        return yields_to_urgent(self, item, shape)

    def completion_hook(self, item: Item, op: Complete) -> Completion | None:
        new = item.spec.new
        is_of_training = new.work_type in TRAINING_TYPES or new.game or op.trainer_state
        if not is_of_training and not (new.work_type == play.MATCH and play.is_match(self, item)):
            return None
        completion = legacy_completion.COMPLETIONS.get(self.version, Completion)
        return completion(self, item, op)

    def after_failure(
        self, item: Item, error: str, cause: FailureCause | None, at: EntryContext
    ) -> Mapping[RecordId, Any]:
        return {**health.after_failure(self, item, error, cause, at), **exclusion.after_failure(self, item)}

    def is_excused(self, item: Item) -> bool:
        new, grant = item.spec.new, item.grant
        assert grant is not None
        if self.version >= SHARED_VARIANTS_SINCE and self._has_loop_or_campaign(new.class_key):
            # A quarantine would stop all runs of the variant. Each loop and campaign stops by its own failures.
            return True
        if self.version >= plans.TESTS_SINCE and "builds" in unpacked_map(new.config):
            return True  # A broken patch must not stop the tests of other patches.
        if self.version >= CONTROLLER_SINCE:
            if purpose_of(item) is Purpose.GATE and loop_of(self, item) is not None:
                return True  # The loop replaces a model that cannot play, and the next one needs its gate.
            is_rating = purpose_of(item) in OPTIONAL_MATCHES
        else:
            is_rating = new.work_type == "evaluation" and ids.is_rating(item.spec.id)
        if self.version >= RATING_GAMES_SINCE and is_rating:
            # A newer version of a game may be unable to load an old model. That must not stop the gate games.
            return True
        # A bundle's setup runs before the start. If it fails, the items must become FAILED with its output instead of
        # being held. Failures of an earlier version of a game do not count against the current one either.
        game = game_of(self, new.work_type, new.class_key)
        if game is None:
            return False
        is_replaced = new.game is not None and code_of_item(self, new) != code_of_stage(self, game, new.work_type)
        return grant.started_log_ms is None or is_replaced

    def _has_loop_or_campaign(self, variant: str) -> bool:
        if any(loop.class_key == variant and not loop.has_ended for loop in self.loops.values()):
            return True
        campaigns = self.campaigns.values()
        return any(campaign.order.class_key == variant and not campaign.has_ended for campaign in campaigns)
