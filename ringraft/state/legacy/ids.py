"""Until version 9, an item's id said which loop it belonged to and what it was for. Until 12 it marked a milestone."""

from __future__ import annotations

import re
from dataclasses import replace

from ringraft.state.model import LOOP_PREFIX, NewItem, Origin, Purpose

OLDER_PURPOSES = {Purpose.MILESTONE: Purpose.RATING, Purpose.FINAL: Purpose.TEST}
_STEP = re.compile(r"[^.]+(\.\d+)?\Z")
_GENERATION = re.compile(r"loop-[^.]+\.g(\d{1,9})\.")
_RATING = re.compile(r"\.rating\.\d+\.\d+\Z")
_GATE = re.compile(r"(\.judge|(?<!\.test)\.o\d+)\.\d+\Z")
_OF_PLAN = re.compile(r"(.+?)(?:\.m\d+)?\.(\d+)\Z")
_OF_CAMPAIGN = re.compile(r"(c[0-9a-f]+)-[0-9a-f]+\Z")
_ROUND_PART = re.compile(r"\.(play|train|judge)(\.r\d+)?\.\d+\Z")
_ROUND_PURPOSES = {"play": Purpose.PLAY, "train": Purpose.TRAIN, "judge": Purpose.GATE}
_PURPOSES = {"selfplay": Purpose.PLAY, "training": Purpose.TRAIN, "plan": Purpose.STEP, "evaluation": Purpose.TEST}


def loop_id_in(work_id: str) -> str:
    """Return the loop that an id is named after, or an empty string."""
    return work_id.partition(".")[0] if work_id.startswith(LOOP_PREFIX) else ""


def generation_in(work_id: str) -> int:
    """Return the generation in an id, such as 4 for ``loop-3f9c.g4.train.0``; 0 if it has none."""
    match = _GENERATION.match(work_id)
    return int(match[1]) if match else 0


def campaign_in(work_id: str) -> str:
    """Return the part of an id that a campaign's items share, or an empty string."""
    match = _OF_CAMPAIGN.match(work_id)
    return match[1] if match else ""


def match_in(work_id: str) -> tuple[str, int]:
    """Return the part of an id that names a plan's match or tournament, if any, and the item's first game."""
    match = _OF_PLAN.match(work_id)
    return (match[1], int(match[2])) if match else ("", 0)


def is_step(work_id: str) -> bool:
    """Return whether a plan's item is named like a step of a loop with an end."""
    return _STEP.match(work_id) is not None


def is_rating(work_id: str) -> bool:
    return _RATING.search(work_id) is not None


def is_gate(work_id: str) -> bool:
    """Releases up to 0.2 marked no gauntlet, so the games of all their gauntlets count as gate games."""
    return _GATE.search(work_id) is not None


def is_of_milestone(work_id: str) -> bool:
    name = work_id.lower()
    return ".milestone.rating." in name or (name.startswith("loop") and ".final." in name)


def present_purpose(purpose: Purpose, work_id: str) -> Purpose:
    """Return what an item is for, also if it was stored before version 12."""
    newer = (new for new, old in OLDER_PURPOSES.items() if old is purpose and is_of_milestone(work_id))
    return next(newer, purpose)


def purpose_in_round(work_id: str) -> Purpose:
    """Return the purpose of an item that a step of a loop with an end has waited for."""
    if match := _ROUND_PART.search(work_id):
        return _ROUND_PURPOSES[match[1]]
    return Purpose.RATING if is_rating(work_id) else Purpose.TEST


def origin_in(work_id: str, work_type: str) -> Origin | None:
    """Return the origin that the id of a planner's or a campaign's item stands for."""
    purpose = _PURPOSES.get(work_type)
    if purpose is Purpose.TEST and is_gate(work_id):
        purpose = Purpose.GATE
    elif purpose is Purpose.TEST and is_rating(work_id):
        purpose = Purpose.RATING
    elif purpose is None or not loop_id_in(work_id):
        return None
    return Origin(loop_id_in(work_id), generation_in(work_id), purpose)


def with_origin(new: NewItem) -> NewItem:
    """Give its origin to a follow-up of a loop's step that a worker has computed."""
    return replace(new, origin=origin_in((new.work_id or "").lower(), new.work_type))
