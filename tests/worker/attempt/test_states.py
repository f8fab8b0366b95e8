"""The states of an attempt: readable traces, and what must hold after any sequence of events."""

import random

import pytest

from ringraft.worker.attempt.states import (
    ABORTABLE,
    NO_REPORT,
    PASSED_ON,
    RELEASED,
    STOPPED_FOR_GOOD,
    Do,
    Drain,
    Exited,
    LeaseLost,
    Notice,
    Outcome,
    Phase,
    Signal,
    State,
    StepEnded,
    Stop,
    advance,
)
from tests.breadth import by_tier

CHECKING, SETTING_UP, STARTING, FETCHING, INLINE, SPAWNING, RUNNING, STORING, UPLOADING, SAVING, REPORTING, DONE = Phase
ABORT, HOLD, FREE = Do.ABORT_STEP, Do.HOLD_ITEM, Do.FREE_SLOT
NEXT = StepEnded()
COMPLETE, SILENT = Outcome("complete", {"result": {"games": 1}}), Outcome("complete", {})
FAIL = Outcome("fail", {"error": "exit 1", "retryable": True})
WITH_ARTIFACTS = Exited(COMPLETE, has_artifacts=True)
TERMINATED = Exited(FAIL, was_signalled=True)


def trace(start, *lines, **facts):
    """Check lines of (event, phase after it, instructions...), and return the outcome that is reported."""
    state = State(phase=start, **facts)
    for event, phase, *expected in lines:
        state, instructions = advance(state, event)
        assert (state.phase, list(instructions)) == (phase, expected), event
    assert state.phase is REPORTING
    return state.outcome


@pytest.mark.parametrize("stop", [Drain(None), Notice.ORPHANED, Stop("gpu_failed", release=True)])
def test_an_item_with_one_attempt_is_released_only_before_its_program_has_started(stop):
    assert RELEASED == trace(FETCHING, (stop, FETCHING, ABORT), (NEXT, REPORTING), starts_once=True)
    stopped = (stop, RUNNING, Signal(None)), (TERMINATED, SAVING, FREE), (NEXT, REPORTING)
    assert STOPPED_FOR_GOOD == trace(RUNNING, *stopped, starts_once=True)
    assert RELEASED == trace(RUNNING, *stopped)


def test_an_item_is_completed_after_its_artifacts_are_stored():
    assert COMPLETE == trace(
        CHECKING,
        (NEXT, SETTING_UP),
        (NEXT, STARTING),
        (NEXT, FETCHING),
        (NEXT, SPAWNING),
        (NEXT, RUNNING),
        (WITH_ARTIFACTS, STORING, FREE),
        (NEXT, UPLOADING),
        (StepEnded(COMPLETE), REPORTING),
    )


def test_the_slot_is_kept_for_as_long_as_the_driver_needs_it():
    copied, reported = (Exited(COMPLETE, has_artifacts=True, slot_until=phase) for phase in (STORING, DONE))
    assert COMPLETE == trace(RUNNING, (copied, STORING), (NEXT, UPLOADING, FREE), (StepEnded(COMPLETE), REPORTING))
    assert COMPLETE == trace(RUNNING, (reported, STORING), (NEXT, UPLOADING), (StepEnded(COMPLETE), REPORTING))


def test_an_inline_executor_starts_no_program_and_has_no_grace_period():
    assert COMPLETE == trace(FETCHING, (NEXT, INLINE), (StepEnded(COMPLETE), REPORTING), is_inline=True)
    lines = (NEXT, INLINE), (Drain(30), INLINE, Do.ABORT_STEP), (NEXT, REPORTING)
    assert RELEASED == trace(FETCHING, *lines, is_inline=True)


def test_a_failed_program_has_its_checkpoint_saved_before_the_report():
    assert FAIL == trace(RUNNING, (Exited(FAIL), SAVING, FREE), (NEXT, REPORTING))


def test_a_cancelled_program_gets_its_grace_period_and_reports_nothing_even_if_it_succeeds():
    lines = (Stop("cancelled"), RUNNING, Signal(30)), (Exited(COMPLETE), SAVING, FREE), (NEXT, REPORTING)
    assert NO_REPORT == trace(RUNNING, *lines, grace_s=30)


def test_a_stop_while_the_program_is_spawned_reaches_it():
    lines = (Stop("cancelled"), SPAWNING, Signal(None)), (NEXT, RUNNING), (TERMINATED, SAVING, FREE), (NEXT, REPORTING)
    assert NO_REPORT == trace(SPAWNING, *lines)


@pytest.mark.parametrize("phase", [SETTING_UP, STARTING, FETCHING])
def test_a_drain_releases_an_item_whose_program_has_not_started(phase):
    assert RELEASED == trace(phase, (Drain(2), phase, ABORT), (NEXT, REPORTING))


@pytest.mark.parametrize("event", [LeaseLost("preempted"), LeaseLost("wrong_state"), Notice.TIMED_OUT])
def test_an_item_that_is_back_in_the_queue_is_held_while_its_program_saves(event):
    assert NO_REPORT == trace(
        RUNNING, (event, RUNNING, Signal(None), HOLD), (TERMINATED, SAVING, FREE), (NEXT, REPORTING)
    )


def test_a_replaced_attempt_is_killed_and_saves_nothing():
    assert NO_REPORT == trace(RUNNING, (LeaseLost("stale_token"), RUNNING, Signal(0)), (TERMINATED, REPORTING, FREE))


@pytest.mark.parametrize("code", ["stale_token", "already_final"])
def test_a_setup_goes_on_when_another_worker_has_the_item(code):
    lines = (LeaseLost(code), SETTING_UP), (NEXT, STARTING), (LeaseLost(code), STARTING, ABORT), (NEXT, REPORTING)
    assert NO_REPORT == trace(SETTING_UP, *lines)


def test_only_a_stop_at_once_aborts_the_saving_of_a_checkpoint():
    assert NO_REPORT == trace(
        RUNNING,
        (Exited(FAIL), SAVING, FREE),
        (LeaseLost("wrong_state"), SAVING, HOLD),
        (LeaseLost("stale_token"), SAVING, ABORT),
        (NEXT, REPORTING),
    )


@pytest.mark.parametrize("event", [LeaseLost("preempted"), Notice.ORPHANED, Notice.TIMED_OUT, Drain(2)])
def test_a_finished_result_is_kept_while_it_can_still_count(event):
    assert COMPLETE == trace(
        RUNNING,
        (WITH_ARTIFACTS, STORING, FREE),
        (event, STORING),
        (NEXT, UPLOADING),
        (event, UPLOADING),
        (StepEnded(COMPLETE), REPORTING),
    )


def test_an_upload_that_outlasts_the_drain_is_aborted_and_its_item_released():
    lines = (Stop("drained", release=True), UPLOADING, ABORT), (NEXT, REPORTING)
    assert RELEASED == trace(UPLOADING, *lines)


@pytest.mark.parametrize(
    ("grace_s", "outcome", "has_checkpoint", "is_finished"),
    [(None, SILENT, False, True), (30, COMPLETE, False, True), (30, SILENT, False, False), (30, COMPLETE, True, False)],
)
def test_exit_code_0_after_sigterm_completes_the_item_unless_the_program_only_saved(
    grace_s, outcome, has_checkpoint, is_finished
):
    exited = Exited(outcome, was_signalled=True, has_checkpoint=has_checkpoint)
    lines = [(exited, REPORTING, FREE)] if is_finished else [(exited, SAVING, FREE), (NEXT, REPORTING)]
    reported = trace(RUNNING, (Drain(2), RUNNING, Signal(2)), *lines, grace_s=grace_s)
    assert reported == (outcome if is_finished else RELEASED)


def test_an_unconfirmed_start_is_repeated_and_its_refusal_stops_the_program():
    assert NO_REPORT == trace(
        RUNNING,
        (Notice.START_UNCONFIRMED, RUNNING, Do.SEND_START),
        (Notice.START_REFUSED, RUNNING, Signal(None)),
        (TERMINATED, SAVING, FREE),
        (NEXT, REPORTING),
    )


OUTSIDE = [
    Stop("cancelled"),
    Stop("gpu_leased", release=True),
    Stop("drained", release=True, at_once=True),
    Drain(1),
    *map(LeaseLost, ("preempted", "wrong_state", "stale_token", "already_final")),
    *Notice,
]


def end_of_step(state, is_aborted, rng):
    """An event with which the driver can end the current step. An abort may come too late to have an effect."""
    phase, is_told = state.phase, state.stop is not None or state.is_draining
    if phase is RUNNING:
        flags = (rng.random() < 0.5 for _ in range(3))
        return Exited(
            rng.choice([COMPLETE, SILENT, FAIL]),
            next(flags),
            is_told and next(flags),
            next(flags),
            rng.choice([RUNNING, STORING, DONE]),
        )
    if phase in (SAVING, REPORTING) or (is_aborted and rng.random() < 0.7):
        return NEXT
    if phase in (UPLOADING, INLINE):
        return StepEnded(rng.choice([COMPLETE, FAIL]))
    return StepEnded(rng.choice([FAIL, PASSED_ON])) if rng.random() < 0.05 else NEXT


def test_any_sequence_of_events_keeps_the_rules():
    seen = set()
    for seed in range(by_tier(3000, long=100_000)):
        rng, is_aborted, is_signalled = random.Random(seed), False, False
        state, noise = State(rng.choice([None, 30]), is_inline=rng.random() < 0.1), rng.choice([0.05, 0.2, 0.5])
        while state.phase is not DONE:
            is_outside, before = rng.random() < noise, state
            event = rng.choice(OUTSIDE) if is_outside else end_of_step(state, is_aborted, rng)
            state, instructions = advance(before, event)
            phase, where = state.phase, (seed, before, event)
            seen.add(phase)
            assert phase == before.phase if is_outside else phase > before.phase, where
            # The slot is given up once, and only after the program has exited.
            assert (FREE in instructions) == (before.has_slot != state.has_slot), where
            assert state.has_slot <= before.has_slot and (state.has_slot or phase > RUNNING), where
            is_aborted = is_outside and (is_aborted or ABORT in instructions)
            is_signalled |= any(isinstance(one, Signal) for one in instructions)
            # An instruction applies only to what exists in this phase.
            assert ABORT not in instructions or phase in {*ABORTABLE, SAVING}, where
            assert HOLD not in instructions or phase in (RUNNING, SAVING), where
            # No stop is lost: the step is aborted, or the program is signalled.
            if state.stop is not None:
                assert is_aborted or phase not in ABORTABLE, where
                assert is_aborted or phase is not SAVING or not state.stop.at_once, where
                assert before.stop is None or before.stop.reason == state.stop.reason, where
            if (state.stop is not None or state.is_draining) and phase in (SPAWNING, RUNNING):
                assert is_signalled and before.phase >= SPAWNING, where
            if before.phase >= REPORTING:
                assert state.outcome == before.outcome and not instructions, where
            elif phase is REPORTING and before.phase in (RUNNING, SAVING):
                # A program that was told to stop is never blamed, and a completion has all its artifacts.
                assert state.outcome != FAIL or not (state.stop or state.is_draining), where
                assert state.outcome.verb != "complete" or (before.phase is RUNNING and not event.has_artifacts), where
            # An item whose lease is still valid always gets a report.
            assert phase < REPORTING or state.outcome.verb or not (state.stop is None or state.stop.release), where
    assert seen == set(Phase)
