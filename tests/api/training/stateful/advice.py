"""A user who does what a status says, and nothing else."""

import json
import re
import shlex
from contextlib import suppress

from tests.api.training.stateful.choices import BIG_MACHINE
from tests.api.training.stateful.cluster import Refused, Violation
from tests.api.training.stateful.fleet import WORKERS, Worker

ADVICE = []
"""Each pattern of advice with the method that follows it."""


def follows(pattern):
    def register(method):
        ADVICE.append((re.compile(pattern), method))
        return method

    return register


class Reader:
    def __init__(self, cluster, ledger, fleet, user):
        self._cluster, self._ledger, self._fleet, self._user = cluster, ledger, fleet, user

    async def follow(self, loop, text, *, is_refusal=False):
        """Take each step that the text advises, and return whether there was one. A refusal may advise others first."""
        steps = [(method, match) for pattern, method in ADVICE if (match := pattern.search(text))]
        for method, match in steps:
            try:
                await method(self, loop, *match.groups())
            except Refused as refusal:
                if is_refusal or not await self.follow(loop, str(refusal), is_refusal=True):
                    raise Violation("the advice is refused", f"{text} -> {refusal}") from None
                with suppress(Refused):  # The other steps may have done it. If not, the loop stays as it is.
                    await method(self, loop, *match.groups())
        return bool(steps)

    @follows(r"size mismatch in ([0-9a-f]{64})")
    async def _make_model_loadable(self, loop, model):
        self._fleet.unloadable.discard(model)

    @follows(r"items wait[^:]*: .*(?:label|size)")
    async def _start_big_machine(self, loop):
        name = f"big{len(self._fleet.workers)}"
        worker = self._fleet.workers[name] = Worker(name, BIG_MACHINE["labels"])
        await self._fleet.start_worker(worker)

    @follows(r"add a worker")
    async def _add_workers(self, loop):
        for _ in WORKERS:
            await self._start_big_machine(loop)

    @follows(r"or start another loop")
    async def _give_up(self, loop):
        loop.is_cancelled = True

    @follows(r"give its stage a timeout_s")
    async def _give_timeout(self, loop):
        await self._user.add_version({"timeout_s": 3600})

    @follows(r"ringraft node (?:unban|trust) (\w+)")
    async def _unban(self, loop, worker):
        await self._user.set_ban(worker, is_banned=False)

    @follows(r"ringraft work unquarantine (\S+) ([\w.:]+)")
    async def _lift_quarantine(self, loop, work_type, config):
        await self._cluster.post("/work/quarantine/lift", {"work_type": work_type, "config": config})

    @follows(r"include (?:them|the games) again")
    async def _include_games(self, loop):
        run = loop.run.source or loop.run
        for condition in list(run.exclusions):
            await self._user.include_games(run, condition)

    @follows(r"change (?:what plays them|the model or the code that plays)")
    async def _cancel_selfplay_campaigns(self, loop):
        for campaign, (run, work_type) in self._user.campaigns.items():
            if run is (loop.run.source or loop.run) and work_type == "selfplay":
                with suppress(Refused):  # It has ended.
                    await self._cluster.post(f"/campaigns/{campaign}/cancel")

    @follows(r"plays no more: resume when it does")
    async def _play_for_source(self, loop):
        await self._user.add_campaign(loop.run.source, {}, work_type="selfplay", item_units=2)

    @follows(r"ringraft game restore toy (\d+)")
    async def _restore_version(self, loop, version):
        await self._user.change_game("/games/toy/restore", {"version": int(version)})

    @follows(r"ringraft model rollback (\S+)@(\d+)")
    async def _roll_back(self, loop, key, number):
        await self._user.roll_back_to(self._ledger.runs[key], int(number))

    @follows(r"ringraft model promote (\S+)@(\d+)")
    async def _promote(self, loop, key, number):
        await self._cluster.post("/models", {"config": key, "model": f"{key}@{number}"})

    @follows(r"ringraft campaign (pause|resume|cancel) (\w+)")
    async def _control_campaign(self, loop, verb, campaign):
        await self._cluster.post(f"/campaigns/{campaign}/{verb}")

    @follows(r"ringraft loop set ([\w.:-]+)((?: '?[\w.]+=[^\s,;]+)+)")
    async def _set(self, loop, name, words):
        pairs = (word.split("=", 1) for word in shlex.split(words))
        await self._user.change_loop(await self._loop_named(name), {name: _value_of(text) for name, text in pairs})

    @follows(r"higher budget")
    async def _raise_budget(self, loop):
        await self._user.change_loop(loop, {"budget": 1000})

    @follows(r"ringraft loop (resume|cancel) ([\w.:-]+)")
    async def _control_loop(self, loop, verb, name):
        await self._user.control_loop(await self._loop_named(name), verb)

    async def _loop_named(self, name):
        return self._ledger.loops[(await self._cluster.get(f"/loop/status?id={name}"))["id"]]


def _value_of(text):
    """A user chooses a number for a placeholder such as DOLLARS."""
    if text.isupper():
        return 1000
    try:
        return json.loads(text)
    except ValueError:
        return text
