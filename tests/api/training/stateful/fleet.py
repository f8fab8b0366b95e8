"""Played workers. They run no program, but report what the game's programs would, with the faults that are set."""

import hashlib
import math
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field
from types import SimpleNamespace

from ringraft.games import points
from ringraft.games.work_types import STAGE_NAMES
from ringraft.training.stages import resolve
from ringraft.worker.item import read_item
from ringraft.worker.task import ArgumentError
from tests.api.finishing import purpose_of
from tests.api.training.stateful.choices import ITEM_S, QUICK_S, SLOW_S
from tests.api.training.stateful.cluster import Refused

WORK_TYPES = ("selfplay", "training", "evaluation")
WORKERS = ("w1", "w2", "w3")
"""A quarantine needs failures on three."""
SLOTS = 1
LEASE_S = 3 * ITEM_S
QUICK_ROUNDS = 3
"""How often a slot is refilled within one round, if its items end in seconds."""
MATCH_ITEM_GAMES = 250
"""A match plays so many games in the time of a usual item."""
FAULTS = [
    *((work_type, kind) for kind in ("crash", "wrong result", "setup", "slow", "hang") for work_type in WORK_TYPES),
    ("training", "null"),
    ("evaluation", "void"),
]


def hash_of(*parts):
    return hashlib.sha256(repr(parts).encode()).hexdigest()


@dataclass
class Attempt:
    item: dict
    ends_s: float
    report: dict
    """The body of its completion, or with ``error`` of its failure."""
    updated: str | None = None
    """Of a training: the model whose weights it goes on from."""

    @property
    def lease(self):
        return {"work_id": self.item["work_id"], "token": self.item["lease"]["token"]}


@dataclass
class Worker:
    node_id: str
    labels: dict = field(default_factory=dict)
    incarnation: int = 0
    is_up: bool = False
    is_broken: bool = False
    attempts: list = field(default_factory=list)


class Fleet:
    def __init__(self, cluster, ledger):
        self._cluster, self._ledger = cluster, ledger
        self.workers = {name: Worker(name) for name in WORKERS}
        self.versions = {}
        """The ``Game`` of each bundle."""
        self.faults = {}
        """The kind of fault, by the run's key and the work type."""
        self.unloadable = set()
        """Old models that the code cannot load. That lasts when the faults stop."""
        self.log = []
        self._match_games = Counter()
        self._models = 0

    @property
    def is_idle(self):
        return not any(worker.attempts for worker in self.workers.values())

    async def start_worker(self, worker):
        worker.incarnation += 1
        worker.is_up, worker.is_broken, worker.attempts = True, False, []
        offer = {"roles": ["worker"], "allow_code": True, "slots": SLOTS, "cost_per_hour": 1}
        offer |= {"node_id": worker.node_id, "incarnation": worker.incarnation}
        await self._cluster.post("/nodes/register", offer | {"capabilities": {"labels": worker.labels}})
        self._cluster.note_liveness(worker.node_id, worker.incarnation, is_up=True)

    def lose_worker(self, worker):
        for attempt in worker.attempts:
            self._note_fault(attempt.item)
        worker.is_up, worker.attempts = False, []
        self._cluster.note_liveness(worker.node_id, worker.incarnation, is_up=False)

    async def stop_faults(self):
        self.faults.clear()
        await self.repair_machines()

    async def repair_machines(self):
        """Start the workers that are lost, broken or have a hung program anew."""
        for worker in self.workers.values():
            if worker.is_broken or any(attempt.ends_s == math.inf for attempt in worker.attempts):
                self.lose_worker(worker)
            if not worker.is_up:
                await self.start_worker(worker)

    async def play_round(self):
        """Let the time of a usual item pass."""
        ends_s = self._cluster.now_s + ITEM_S
        for _ in range(QUICK_ROUNDS):
            await self._cluster.control()
            attempts = [attempt for worker in self.workers.values() for attempt in await self._fill(worker)]
            if all(attempt.ends_s > self._cluster.now_s + QUICK_S for attempt in attempts):
                break
            await self._work(QUICK_S)
        await self._work(ends_s - self._cluster.now_s)
        for worker in self.workers.values():
            await self._renew(worker)

    async def _fill(self, worker):
        """Claim items for the free slots, and return their attempts."""
        if not worker.is_up or len(worker.attempts) == SLOTS:
            return []
        claim = {"node_id": worker.node_id, "max_items": SLOTS - len(worker.attempts), "lease_s": LEASE_S}
        claimed = await self._cluster.post("/work/claim", claim | {"work_types": WORK_TYPES})
        attempts = [await self._begin(worker, item) for item in claimed["items"]]
        worker.attempts += attempts
        return attempts

    async def _work(self, seconds):
        await self._cluster.pass_time(seconds)
        for worker in self.workers.values():
            for attempt in list(worker.attempts):
                if attempt.ends_s <= self._cluster.now_s + QUICK_ROUNDS * QUICK_S * (seconds > QUICK_S):
                    worker.attempts.remove(attempt)
                    with suppress(Refused):  # The item was cancelled, or a copy was first.
                        await self._go_on(worker, attempt)
                        await self._report(worker, attempt)

    async def _go_on(self, worker, attempt):
        """Begin the successor of an engine's item. Its games were begun, and so played, by this item's model."""
        if "played_by" not in attempt.report.get("result", ()):
            return
        engine = {"games": attempt.report["result"]["games"], "is_due": True, "has_room": True, "switches_models": True}
        answer = await self._cluster.post("/work/successor", attempt.lease | engine | {"warm_up_s": ITEM_S})
        if answer["item"] is not None:
            worker.attempts.append(successor := await self._begin(worker, answer["item"]))
            for part in successor.report.get("result", {}).get("played_by", ()):
                part["model"] = attempt.item["config"].get("model")

    async def _renew(self, worker):
        if worker.attempts:
            leases = [attempt.lease for attempt in worker.attempts]
            answer = await self._cluster.post("/work/renew", {"node_id": worker.node_id, "leases": leases})
            kept = {lease["work_id"] for lease in answer["leases"] if lease["ok"] and not lease.get("cancel")}
            worker.attempts = [attempt for attempt in worker.attempts if attempt.item["work_id"] in kept]

    # -- the programs ------------------------------------------------------------------------------------------

    async def _begin(self, worker, item):
        work_type, game = item["work_type"], self.versions[item["game"]["bundle"]]
        fault = "crash" if worker.is_broken else self.faults.get((self._run_of(item).key, work_type))
        attempt = Attempt(item, self._cluster.now_s + QUICK_S, {})
        if fault:
            self._note_fault(item)
        if fault == "setup":
            attempt.report = {"error": "the setup failed"}
            return attempt
        await self._cluster.post("/work/start", attempt.lease)
        try:
            if STAGE_NAMES[work_type] not in game.fields():
                raise ArgumentError(f"{work_type} needs the stage {STAGE_NAMES[work_type]}")
            item["config"] = (
                await getattr(resolve, work_type)(SimpleNamespace(get=self._cluster.get_as_client), read_item(item))
            ).config
            program = {"selfplay": self._play, "training": self._train, "evaluation": self._match}[work_type]
            run_s = await program(attempt, game, fault)
        except ArgumentError as error:
            attempt.report = {"error": str(error), "retryable": False}
            return attempt
        if fault in ("crash", "wrong result"):
            attempt.report = {"error": f"{fault} of the program", "retryable": fault == "crash"}
        elif error := self._loading_error(item):
            attempt.report = {"error": error}
        else:
            attempt.ends_s = self._cluster.now_s + {"slow": SLOW_S, "hang": math.inf}.get(fault, run_s)
        if fault == "hang":
            del self.faults[self._run_of(item).key, work_type]  # Or else it would soon hold every slot.
        return attempt

    def _loading_error(self, item):
        """Only a match says which of its files it cannot load."""
        for role in ("model", "candidate", "opponent"):
            if (model := item["config"].get(role)) in self.unloadable:
                if item["work_type"] == "selfplay" and role == "opponent":
                    self._note_lost_games(item)
                if item["work_type"] != "evaluation" and role == "opponent":
                    return "size mismatch in a network"
                self._note_fault(item)
                return f"size mismatch in {model}"
        return None

    async def _play(self, attempt, game, fault):
        item = attempt.item
        self._check_opponent(item, game)
        attempt.report = {"result": {"games": item["config"]["num_games"], "sha256": hash_of(attempt.lease)}}
        if game.is_continuous:
            part = {"model": item["config"].get("model"), "games": item["config"]["num_games"]}
            attempt.report["result"]["played_by"] = [part]
            attempt.report["artifacts"] = [{"name": "games", "sha256": hash_of(attempt.lease)}]
        return ITEM_S

    async def _train(self, attempt, game, fault):
        item, key = attempt.item, self._run_of(attempt.item).key
        dataset = item.get("game_dataset") or {}
        if game.has_state and not dataset.get("has_state"):
            raise ArgumentError("{state} was not in game.yaml when the game was added")
        self._check_opponent(item, game)
        attempt.updated = item["config"].get("model")
        if game.has_state and (state := (await self._cluster.find(f"/datasets/{key}")).get("state")):
            attempt.updated = self._ledger.weights_in_state[state["files"][0]]
        if not game.trainer_plays:
            self._ledger.check_window(self._run_of(item), item, await self._read_window(dataset), attempt.updated)
        if fault == "null" and game.trainer_plays:
            raise ArgumentError('train reported {"model": null}, but no self-play will bring it more games')
        attempt.report = {"result": {"model": None if fault == "null" else hash_of("model", attempt.lease)}}
        if game.has_state:
            attempt.report["trainer_state"] = {"files": [hash_of("state", attempt.lease)], "bytes": 1}
        is_quick = fault == "null" or (game.starts_with_random_network and attempt.updated is None)
        return QUICK_S if is_quick else game.training_s

    async def _read_window(self, dataset):
        if (window := dataset.get("window")) is None:
            return []
        query = "&".join(f"{name}={window[name]}" for name in ("first", "end", "born"))
        page = await self._cluster.get(f"/datasets/{dataset['dataset']}/items?{query}")
        assert page["next"] is None
        return [file["sha256"] for played in page["items"] for file in played["files"]]

    async def _match(self, attempt, game, fault):
        """Void games, and the wins of equal models, are spread evenly, so that no healthy loop has bad luck."""
        config = attempt.item["config"]
        self._check_opponent(attempt.item, game)
        pairing = config["candidate"], config["opponent"], purpose_of(attempt.item)
        before, games = self._match_games[pairing], config["num_games"]
        self._match_games[pairing] += games
        counted = 0 if fault == "void" else _share_of(1 - game.void_share, before, games)
        candidate, opponent = (self._strength_of(config[role]) for role in ("candidate", "opponent"))
        even_wins = _share_of(1 / config["num_players"], before, counted)
        wins = even_wins if candidate == opponent else counted * (candidate > opponent)
        counts = {"wins": wins, "draws": 0, "losses": counted - wins, "games": counted, "errors": games - counted}
        if game.round_seats:
            leads = [1] * wins + [-1] * (counted - wins)
            if game.loses_on_points and wins > 2:
                leads[0] = -10 * wins
            counts = points.result_of(([lead], [0]) for lead in leads) | {"errors": games - counted}
        attempt.report = {"result": counts | {"void": games - counted}}
        return min(SLOW_S, ITEM_S * math.ceil(games * game.round_games / MATCH_ITEM_GAMES))

    def _strength_of(self, agent):
        return self._ledger.strengths[agent] if len(agent) == len(hash_of()) else -math.inf

    def _check_opponent(self, item, game):
        opponent = item["config"].get("opponent")
        if item["work_type"] == "evaluation" or game.has_league:
            if opponent and len(opponent) < len(hash_of()) and opponent not in game.agents:
                raise ArgumentError(f"{opponent!r} is neither a model's SHA-256 nor an agent of toy")

    # -- the record --------------------------------------------------------------------------------------------

    async def _report(self, worker, attempt):
        item, report = attempt.item, attempt.report
        line = f"{self._cluster.now_s:.0f} {worker.node_id} {item['work_id']} {item['config']} {report}"
        await self._cluster.post("/work/fail" if "error" in report else "/work/complete", attempt.lease | report)
        self.log.append(line)
        if "error" in report:
            return
        run, result, game = self._run_of(item), report["result"], self.versions[item["game"]["bundle"]]
        if loop := self._loop_of(item):
            cost = game.round_games if item["work_type"] == "evaluation" else 1
            loop.games[purpose_of(item)] += cost * item["config"].get("num_games", 0)
            if purpose_of(item) == "milestone":
                loop.milestones.setdefault(item["origin"]["generation"], loop.trainings)
        if item["work_type"] == "selfplay":
            origin = {"item": item["work_id"], "node": worker.node_id, "version": item["game"]["version"]}
            model = result.get("played_by", [item["config"]])[0].get("model")
            self._ledger.add_file(run, result["sha256"], games=result["games"], model=model, **origin)
            self._ledger.note_seed(run, item)
        elif item["work_type"] == "training":
            if "trainer_state" in report:
                self._ledger.weights_in_state[report["trainer_state"]["files"][0]] = result["model"] or attempt.updated
            if result["model"]:
                is_stronger = _share_of(game.pass_share, self._models, 1)
                self._models += 1
                self._ledger.strengths[result["model"]] = self._models if is_stronger else -self._models
                self._ledger.parents[result["model"]] = attempt.updated
                if loop := self._loop_of(item):
                    loop.trainings += 1

    def _loop_of(self, item):
        return self._ledger.loops.get((item.get("origin") or {}).get("loop"))

    def _run_of(self, item):
        if loop := self._loop_of(item):
            return loop.run
        config = item["config"]
        variant = f"{config['board_type']}_{config['num_players']}p"
        return self._ledger.run((item.get("game_dataset") or {}).get("dataset", variant))

    def _note_fault(self, item):
        self._run_of(item).is_hurt = True
        self._note_lost_games(item)

    def _note_lost_games(self, item):
        """A loop with an end trains on what its round has brought."""
        loop = self._loop_of(item)
        if loop and item["work_type"] == "selfplay" and not loop.settings[0][1].get("endless"):
            loop.has_lost_games = True


def _share_of(share, before, count):
    """Return how many of the next ``count`` things are chosen, if ``share`` of all are and ``before`` have passed."""
    return math.floor(round(share * (before + count), 6)) - math.floor(round(share * before, 6))
