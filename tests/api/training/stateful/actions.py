"""What users do and what goes wrong. Each ``@action`` is a step that the state machine may draw.

An action names a run, a loop or a generation by an index among those that exist, so every story can be played. The API
may refuse it. If it does not, the action notes in the ledger what the manual says has happened.
"""

import math
import re
from dataclasses import replace
from itertools import count

from hypothesis import strategies as st

from tests.api.training.stateful import choices
from tests.api.training.stateful.choices import Game, mostly
from tests.api.training.stateful.cluster import Refused, require
from tests.api.training.stateful.fleet import FAULTS, WORKERS, hash_of
from tests.api.training.stateful.ledger import UNKNOWN, Loop

ACTIONS = {}
"""The strategies of each action's arguments."""
INDEX = st.integers(0, 3)
WORKER = st.sampled_from(WORKERS)
NAME = st.sampled_from(["", "a", "b"])
VERB = st.sampled_from(["pause", "resume", "cancel"])
SEED_ENDING = re.compile(r"(^|-)seed\d+$")
SETTINGS = choices.start_settings()
LOOPS_MAX = 4
"""Each further loop needs its share of the slots, and so lengthens every wait."""


def action(**arguments):
    def register(method):
        ACTIONS[method.__name__] = arguments
        return method

    return register


def pick(things, index):
    """Return one of the things, counting from the newest. Raises Refused if there is none."""
    things = list(things)
    if not things:
        raise Refused("there is nothing to act on")
    return things[-1 - index % len(things)]


def fields_of(key):
    """Return the fields of a request that name a run's variant, and the run's name."""
    variant, _, name = key.partition(":")
    board_type, _, players = variant.rpartition("_")
    return {"board_type": board_type, "num_players": int(players.removesuffix("p"))}, name


class User:
    def __init__(self, cluster, ledger, fleet):
        self._cluster, self._ledger, self._fleet = cluster, ledger, fleet
        self._game = None
        self._campaign_numbers = count()
        self.campaigns = {}
        """The run and the work type of each."""

    # -- versions ----------------------------------------------------------------------------------------------

    async def add_game(self, traits):
        await self._add_version(Game(**traits))

    @action(changes=choices.GAME_CHANGES)
    async def add_version(self, changes):
        await self._add_version(replace(self._game, **changes))

    async def _add_version(self, game):
        bundle = await self._cluster.upload({"game.yaml": game.text(), "code": str(len(self._fleet.versions))})
        self._fleet.versions[bundle] = game
        await self.change_game("/games", {"bundle": bundle})

    @action(version=INDEX)
    async def restore_version(self, version):
        versions = (await self._cluster.get("/games/toy/versions"))["items"]
        await self.change_game("/games/toy/restore", {"version": pick(versions, version)["version"]})

    async def change_game(self, path, body):
        await self._cluster.post(path, body)
        self._game = self._fleet.versions[(await self._cluster.get("/games/toy"))["bundle"]]

    # -- loops -------------------------------------------------------------------------------------------------

    @action(name=NAME, variant=mostly(0, 1, 2), settings=SETTINGS)
    async def start(self, name, variant, settings):
        await self._start(self._variant(variant), name, settings)

    @action(name=NAME, settings=SETTINGS, verb=VERB)
    async def start_seeds(self, name, settings, verb):
        """Start the runs that ``--seeds 2`` would, and steer them as a group."""
        for seed in ("seed1", "seed2"):
            await self._start(self._variant(0), f"{name}-{seed}" if name else seed, settings)
        await self._control_selected(name, verb, "--all-seeds")

    @action(run=INDEX, settings=SETTINGS, keeps_settings=st.booleans())
    async def start_again(self, run, settings, keeps_settings):
        run = self._run(run)
        for loop in self._ledger.loops.values():
            if loop.run is run and (await self.status_of(loop))["state"] in ("running", "paused"):
                await self.control_loop(loop, "cancel")
        await self._start(*fields_of(run.key), {"keep_settings": True} if keeps_settings else settings)

    @action(run=INDEX, generation=INDEX, variant=st.none() | INDEX, settings=SETTINGS, keeps_settings=st.booleans())
    async def fork(self, run, generation, variant, settings, keeps_settings):
        parent = self._run(run)
        number = (await self._generation(parent, generation))["generation"]
        settings = {"keep_settings": True} if keeps_settings else settings
        fields = fields_of(parent.key)[0] if variant is None else self._variant(variant)
        loop = await self._start(fields, self._new_name(), settings | {"from": f"{parent.key}@{number}"})
        if fields == fields_of(parent.key)[0] and loop.run.source is None:
            self._ledger.inherit(loop.run, parent)

    @action(run=INDEX, settings=SETTINGS)
    async def start_on_games_of(self, run, settings):
        source = self._run(run)
        settings = settings | {"games_from": source.key, "max_lag": None}
        await self._start(fields_of(source.key)[0], self._new_name(), settings)

    @action(variant=mostly(0, 1), settings=SETTINGS)
    async def start_from_outside_model(self, variant, settings):
        fields, name = self._variant(variant), self._new_name()
        key = "{board_type}_{num_players}p:{name}".format(**fields, name=name)
        await self._cluster.post("/models", {"config": key, "model": hash_of(key)})
        await self._start(fields, name, settings)

    async def _start(self, variant, name, settings):
        if sum(not loop.is_cancelled for loop in self._ledger.loops.values()) >= LOOPS_MAX:
            raise Refused("there are enough loops")
        body = variant | self._fitting(settings) | ({"name": name} if name else {})
        try:
            started = await self._cluster.create("/loop/start", body)
        except Refused as refusal:
            misses_run = re.search(r"names no run|'toy.* no run that has been started", str(refusal))
            require(not (misses_run and body.get("keep_settings")), "kept settings name a deleted run", refusal)
            raise
        loop_id = started["id"]
        status = await self._cluster.get(f"/loop/status?id={loop_id}")
        loop = self._ledger.loops[loop_id] = Loop(loop_id, self._ledger.run(status["config"]))
        loop.request, loop.warnings = body, started["warnings"]
        await self._note_settings(loop)
        return loop

    def _fitting(self, settings):
        """Return the settings without those that the game is sure to refuse."""
        unfit = set()
        if not self._game.has_league:
            unfit |= {"league", "league_share", "league_size"}
        if "greedy" not in self._game.agents:
            unfit.add("league")
        if "width" not in self._game.params:
            unfit.add("params")
        if "epochs" not in self._game.params:
            unfit.add("epochs")
        return {name: value for name, value in settings.items() if name not in unfit}

    @action(loop=INDEX, changes=choices.SETTING_CHANGES)
    async def set(self, loop, changes):
        await self.change_loop(self._loop(loop), self._fitting(changes))

    @action(loop=INDEX)
    async def remove_param(self, loop):
        await self.change_loop(self._loop(loop), {"remove_params": ["width"]})

    @action(loop=INDEX, run=st.none() | INDEX)
    async def set_games_from(self, loop, run):
        await self.change_loop(self._loop(loop), {"games_from": None if run is None else self._run(run).key})

    @action(loop=INDEX, run=st.none() | INDEX)
    async def follow_in_league(self, loop, run):
        if run is not None:
            self._run(run).is_followed = True
        await self.change_loop(self._loop(loop), {"league": [] if run is None else [self._run(run).key]})

    async def change_loop(self, loop, changes):
        await self._cluster.post("/loop/set", {"id": loop.id, **changes})
        await self._note_settings(loop)

    async def _note_settings(self, loop):
        status = await self.status_of(loop)
        loop.settings.append((self._cluster.now_s, status["settings"] | {"endless": status["endless"]}))
        self._ledger.set_source(loop.run, self._ledger.runs[status["games_from"]] if status["games_from"] else None)
        known = {key for key, run in self._ledger.runs.items() if run.is_followed}
        followed = {member for member in status["settings"].get("league") or () if member.startswith("toy")}
        require(followed <= known, "a league follows a run that was deleted", f"{loop.id}: {followed - known}")

    @action(loop=INDEX, verb=VERB)
    async def control(self, loop, verb):
        await self.control_loop(self._loop(loop), verb)

    async def control_loop(self, loop, verb):
        await self._cluster.post(f"/loop/{verb}", {"id": loop.id})
        loop.is_paused, loop.is_cancelled = verb == "pause", verb == "cancel"

    @action(run=INDEX, verb=VERB, selector=st.sampled_from(["--all-variants", "--all-seeds", "--all-runs"]))
    async def control_several(self, run, verb, selector):
        await self._control_selected(fields_of(self._run(run).key)[1], verb, selector)

    async def _control_selected(self, name, verb, selector):
        """The command takes each unfinished loop of its runs, and no other. It resumes only what a user has paused."""
        name = {"--all-variants": name, "--all-seeds": SEED_ENDING.sub("", name), "--all-runs": ""}[selector]
        words = [f"toy:{name}" if name else "toy", selector]
        if selector == "--all-seeds":
            words.append("--all-variants")
        loops = [loop for loop in self._ledger.loops.values() if not loop.is_cancelled]
        before = [(await self.status_of(loop))["state"] for loop in loops]
        _, errors = await self._cluster.run_command("loop", verb, *words)
        for advised in re.findall(r"ringraft loop resume (loop-.*)", errors):
            for name in advised.split():
                why = (await self.status_of(self._ledger.loops[name])).get("why") or ""
                require("its budget" not in why, "the advice is refused", f"{errors} although {why}")
        for loop, state in zip(loops, before, strict=True):
            own = fields_of(loop.run.key)[1]
            is_seed = SEED_ENDING.subn("", own) == (name, 1)
            is_selected = {"--all-variants": own == name, "--all-seeds": is_seed, "--all-runs": True}[selector]
            is_taken = is_selected and state in ("pending", "running", "paused")
            status = await self.status_of(loop)
            if not is_taken or (verb == "resume" and not loop.is_paused):
                allowed = {state, "cancelled"} if (verb, state) == ("cancel", "failed") else {state}
            elif verb == "resume":
                allowed = {"pending", "running", *(["paused"] if "budget" in status["settings"] else [])}
            else:
                allowed = {"paused" if verb == "pause" else "cancelled"}
            detail = f"loop {verb} {' '.join(words)}: {loop.id} was {state}, and is {status['state']}: {errors}"
            require(status["state"] in allowed, "a selection of runs takes the wrong loops", detail)
            if status["state"] != state:
                loop.is_paused, loop.is_cancelled = verb == "pause", verb == "cancel"

    async def status_of(self, loop):
        return await self._cluster.get(f"/loop/status?id={loop.id}")

    # -- models ------------------------------------------------------------------------------------------------

    @action(run=INDEX, generation=INDEX, keep_games=mostly(False, True))
    async def roll_back(self, run, generation, keep_games):
        run = self._run(run)
        await self.roll_back_to(run, (await self._generation(run, generation))["generation"], keep_games=keep_games)

    async def roll_back_to(self, run, number, *, keep_games=False):
        await self._cluster.post(f"/models/{run.key}/rollback", {"to": number, "keep_games": keep_games})
        await self._note_rollback(run, number, keep_games=keep_games)

    @action(loop=INDEX, generation=INDEX)
    async def recover(self, loop, generation):
        loop = self._loop(loop)
        number = (await self._generation(loop.run, generation))["generation"]
        await self.change_game("/loop/recover", {"id": loop.id, "to": number})
        loop.is_paused = False
        await self._note_rollback(loop.run, number, keep_games=False)
        await self._note_settings(loop)

    async def _note_rollback(self, run, number, *, keep_games):
        generations = await self._generations(run)
        earlier = {row["model"] for row in generations if row["generation"] <= number}
        run.abandoned = set() if keep_games else {row["model"] for row in generations} - earlier

    @action(run=INDEX, generation=st.none() | INDEX)
    async def promote(self, run, generation):
        """Without a generation, the model is from elsewhere."""
        run = self._run(run)
        model = hash_of(self._cluster.now_s)
        if generation is not None:
            model = (await self._generation(run, generation))["model"]
        await self._cluster.post("/models", {"config": run.key, "model": model})

    @action(run=INDEX, stops_it=mostly(True, False), starts_anew=st.booleans(), settings=SETTINGS)
    async def delete_run(self, run, stops_it, starts_anew, settings):
        run = self._run(run)
        loops = [loop for loop in self._ledger.loops.values() if loop.run is run]
        for loop in loops if stops_it else ():
            if (await self.status_of(loop))["state"] in ("running", "paused"):
                await self.control_loop(loop, "cancel")
        await self._cluster.delete_run(run.key)
        for loop in loops:
            loop.is_cancelled = True
        self._ledger.delete(run)
        self.campaigns = {name: entry for name, entry in self.campaigns.items() if entry[0] is not run}
        self._fleet.faults = {where: kind for where, kind in self._fleet.faults.items() if where[0] != run.key}
        await self._cluster.pass_time(1)
        await self._check_is_gone(run, loops)
        if starts_anew:
            loop = await self._start(*fields_of(run.key), settings)
            status = await self.status_of(loop)
            require(status["first_generation"] == 1 and not status["best"], "a new run inherits models", status)

    async def _check_is_gone(self, run, loops):
        names = {run.key, *(loop.id for loop in loops)}
        for path, field in (("/data/usage", "run"), ("/datasets", "dataset"), ("/loop/list", "id")):
            listed = {row[field] for row in (await self._cluster.get(path))["items"]}
            require(names.isdisjoint(listed), "a deleted run is listed", f"{path}: {names & listed}")
        self._cluster.check_state()

    # -- games -------------------------------------------------------------------------------------------------

    @action(run=INDEX, items=st.sampled_from([1, 5]))
    async def import_games(self, run, items):
        run, hashes = self._run(run), [hash_of(self._cluster.now_s, number) for number in range(items)]
        played = [{"games": 2, "files": [{"sha256": sha256, "bytes": 1}]} for sha256 in hashes]
        await self._cluster.post(f"/datasets/{run.key}/import", {"source": hashes[0], "items": played})
        for sha256 in hashes:
            self._ledger.add_file(run, sha256, games=2, model=UNKNOWN)

    @action(run=INDEX, by=st.sampled_from(["node", "item", "file", "version", "model"]), file=INDEX)
    async def exclude(self, run, by, file):
        """Exclude the games that have something in common with one of the newest files."""
        run = self._run(run)
        files = (games for sha256, games in self._ledger.files.items() if sha256 in run.files and games.item)
        condition = by, getattr(pick(files, file), by)
        await self._cluster.post(f"/datasets/{run.key}/exclude", await self._selection(run, *condition))
        run.exclusions[condition] = math.inf

    @action(run=INDEX, exclusion=INDEX)
    async def include(self, run, exclusion):
        run = self._run(run)
        await self.include_games(run, pick(run.exclusions, exclusion))

    async def include_games(self, run, condition):
        await self._cluster.post(f"/datasets/{run.key}/include", await self._selection(run, *condition))
        del run.exclusions[condition]
        if condition[0] == "model":
            run.abandoned.discard(condition[1])

    async def _selection(self, run, name, value):
        if name != "model":
            return {name: value}
        numbers = [row["generation"] for row in await self._generations(run) if row["model"] == value]
        number = 0 if value is None else pick(numbers, 0)
        return {"generations": [number, number]}

    @action(worker=WORKER)
    async def ban_or_unban(self, worker):
        await self.set_ban(worker, is_banned=worker not in self._ledger.banned)

    async def set_ban(self, worker, *, is_banned):
        await self._cluster.post("/admin/distrust" if is_banned else "/admin/trust", {"node_id": worker})
        self._ledger.banned ^= {worker}

    # -- campaigns ---------------------------------------------------------------------------------------------

    @action(run=INDEX, generation=st.none() | INDEX, target=st.sampled_from([None, 8]))
    async def add_selfplay_campaign(self, run, generation, target):
        run = self._run(run)
        config = {} if generation is None else {"model": (await self._generation(run, generation))["model"]}
        await self.add_campaign(run, config, work_type="selfplay", item_units=2, target=target)

    @action(run=INDEX, target=st.sampled_from([1, 3]))
    async def add_training_campaign(self, run, target):
        judge, rule = {"num_games": 4, "games_per_round": 4, "rating_share": 0}, {"min_games": 4, "cooldown_s": 0}
        await self.add_campaign(self._run(run), {"judge": judge}, work_type="training", training=rule, target=target)

    async def add_campaign(self, run, config, **fields):
        variant, name = fields_of(run.key)
        campaign = f"c{next(self._campaign_numbers)}"
        body = {"campaign_id": campaign, "config": variant | config, "experiment": name or None, **fields}
        await self._cluster.post("/campaigns", body)
        self.campaigns[campaign] = run, fields["work_type"]

    @action(campaign=INDEX, verb=VERB)
    async def control_campaign(self, campaign, verb):
        await self._cluster.post(f"/campaigns/{pick(self.campaigns, campaign)}/{verb}")

    # -- faults ------------------------------------------------------------------------------------------------

    @action(run=INDEX, fault=st.sampled_from(FAULTS))
    async def break_program(self, run, fault):
        work_type, kind = fault
        self._fleet.faults[self._run(run).key, work_type] = kind

    @action()
    async def mend_programs(self):
        self._fleet.faults.clear()

    @action(run=INDEX, model=INDEX)
    async def outgrow_model(self, run, model):
        """From now on, the code cannot load one of a run's earlier best models."""
        earlier = (await self._cluster.get(f"/models/{self._run(run).key}"))["earlier"]
        self._fleet.unloadable.add(pick(earlier, model)["model"])

    @action(worker=WORKER)
    async def lose_or_start_worker(self, worker):
        worker = self._fleet.workers[worker]
        if worker.is_up:
            self._fleet.lose_worker(worker)
        else:
            await self._fleet.start_worker(worker)

    @action(worker=WORKER)
    async def break_machine(self, worker):
        self._fleet.workers[worker].is_broken = True

    @action()
    async def replace_leader(self):
        await self._cluster.replace_leader()

    # -- what an index stands for ------------------------------------------------------------------------------

    def _run(self, index):
        return pick(self._ledger.runs.values(), index)

    def _loop(self, index):
        return pick((loop for loop in self._ledger.loops.values() if not loop.is_cancelled), index)

    def _variant(self, index):
        board_types = [f"toy.{board}" for board in self._game.boards] or ["toy"]
        variants = [{"board_type": name, "num_players": sides} for sides in self._game.sides for name in board_types]
        return variants[index % len(variants)]

    def _new_name(self):
        return f"r{len(self._ledger.loops)}"

    async def _generations(self, run):
        rows = (await self._cluster.get(f"/models/{run.key}/generations?limit=1000"))["items"]
        return sorted(rows, key=lambda row: row["generation"])

    async def _generation(self, run, index):
        return pick(await self._generations(run), index)
