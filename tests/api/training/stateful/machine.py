"""The Hypothesis state machine that draws a story step by step."""

import asyncio
import sys
from contextlib import AsyncExitStack

from hypothesis import HealthCheck, Phase, given, seed, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule, run_state_machine_as_test

from tests.api.training.stateful.actions import ACTIONS
from tests.api.training.stateful.choices import GAMES, HEALTHY_GAMES, HEALTHY_SETTINGS, start_settings
from tests.api.training.stateful.world import CHECKS, new_world

STORIES = 9
"""Of each seed. After ten, Hypothesis mostly varies the stories that it has, and those find the same."""
STEPS = 10
WEIGHTS = {"break_program": 3, "add_version": 3, "set": 3, "fork": 2, "control_several": 2, "check_others_advance": 2}
"""These have many variations. Any other action has the weight 1."""
ROUNDS = st.sampled_from([1, 0, 2, 4, 7])
ACTION = st.one_of(
    st.tuples(st.just(name), st.fixed_dictionaries(arguments))
    for name, arguments in (ACTIONS | {check: {} for check in CHECKS}).items()
    for _ in range(WEIGHTS.get(name, 1))
)
"""One rule draws them all. Of many rules, Hypothesis would use only a few in each story."""


class Runs(RuleBasedStateMachine):
    def __init__(self):
        super().__init__()
        self.story = []
        self._runner, self._stack = asyncio.Runner(), AsyncExitStack()
        self.world = self._runner.run(self._stack.enter_async_context(new_world()))

    def take(self, name, arguments, rounds):
        self.story.append((name, arguments, rounds))
        self._runner.run(self.world.take(name, arguments, rounds))

    @initialize(traits=GAMES, loop=start_settings(), rounds=st.sampled_from([3, 0, 8, 14, 20]))
    def begin(self, traits, loop, rounds):
        self.take("add_game", {"traits": traits}, 0)
        self.take("start", {"name": "", "variant": 0, "settings": loop}, rounds)

    @rule(action=ACTION, rounds=ROUNDS)
    def act(self, action, rounds):
        self.take(*action, rounds)

    def teardown(self):
        try:
            if self.story and sys.exception() is None:
                self.take("check_all_advance", {}, 0)
        finally:
            self._runner.run(self._stack.aclose())
            self._runner.close()


def draw_stories(machine, seed_number):
    """Hypothesis does not shrink, which would take many minutes. ``search --shorten`` drops steps instead."""
    options = settings(
        max_examples=STORIES,
        stateful_step_count=STEPS,
        phases=[Phase.generate],
        database=None,
        derandomize=False,
        deadline=None,
        suppress_health_check=[HealthCheck.too_slow, HealthCheck.large_base_example],
    )

    @seed(seed_number)
    def new_machine():
        return machine()

    run_state_machine_as_test(new_machine, settings=options)


def draw_healthy_story(seed_number):
    """Return a story of one loop with real sizes, in which nothing goes wrong."""
    stories = []

    @seed(seed_number)
    @settings(max_examples=STORIES, phases=[Phase.generate], database=None, derandomize=False)
    @given(HEALTHY_GAMES, HEALTHY_SETTINGS)
    def draw(traits, loop):
        if traits["prefers_continuous"] or (traits["round_seats"] and not traits["parallel_games"]):
            # The default would take thousands of small items. The loop's start must say what the matches cost instead.
            loop = loop | {"num_games": 10 * (traits["parallel_games"] or 20)}
        stories.append(healthy_story(traits, loop))

    draw()
    return stories[-1]  # The first example is the simplest, whatever the seed.


def healthy_story(traits, loop):
    start = {"name": "", "variant": 0, "settings": loop}
    return [("add_game", {"traits": traits}, 0), ("start", start, 0), ("check_healthy_loop", {}, 0)]
