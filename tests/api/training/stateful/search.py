"""Plays the stories of many seeds, and prints each failure with its story. Exits with 1 if there is any."""

import argparse
import asyncio
import logging
import sys
from collections import Counter

from tests.api.training.stateful.cluster import Violation
from tests.api.training.stateful.machine import Runs, draw_healthy_story, draw_stories
from tests.api.training.stateful.world import play

LOG_LINES = 15
"""So many of the last reports and actions before a failure are shown."""


def search(seeds):
    """Return each violation with its story and its log, and how often each action took effect."""
    failures, counts = [], Counter()

    class Collecting(Runs):
        """A violation ends only its own story."""

        has_failed = False

        def take(self, *step):
            if self.has_failed:
                return
            try:
                super().take(*step)
            except Violation as violation:
                self.has_failed = True
                failures.append((violation, self.story, self.world.fleet.log))

        def teardown(self):
            super().teardown()
            counts.update(self.world.counts, stories=1)

    for seed in seeds:
        draw_stories(Collecting, seed)
        story, log = draw_healthy_story(seed), []
        counts.update(stories=1, check_healthy_loop=1)
        try:
            asyncio.run(play(story, log))
        except Violation as violation:
            failures.append((violation, story, log))
    return failures, counts


def shorten(violation, story, log):
    """Return the failure without each step that it does not need. The first step adds the game."""
    for position in reversed(range(1, len(story)) if story[-1][0] != "check_healthy_loop" else ()):
        shorter, shorter_log = story[:position] + story[position + 1 :], []
        try:
            asyncio.run(play(shorter, shorter_log))
        except Violation as other:
            if other.rule == violation.rule:
                violation, story, log = other, shorter, shorter_log
    return violation, story, log


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=10, help="how many seeds to play")
    parser.add_argument("--shorten", action="store_true", help="drop the steps that a failure does not need")
    options = parser.parse_args()
    logging.disable(logging.WARNING)
    failures, counts = search(range(options.first, options.first + options.seeds))
    for failure in sorted(failures, key=lambda failure: failure[0].rule):
        violation, story, log = shorten(*failure) if options.shorten else failure
        print(violation, "story = [", *(f"    {step}," for step in story), "]", *log[-LOG_LINES:], "", sep="\n")
    print(f"{len(failures)} of {counts.pop('stories')} stories failed; taken: {dict(sorted(counts.items()))}")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
