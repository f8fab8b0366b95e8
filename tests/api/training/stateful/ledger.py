"""The test's own record of who played which games and trained which model, and its check of a training's games."""

import math
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from datetime import datetime

from tests.api.training.stateful.cluster import require

DEFAULT_GAMES = 200
UNKNOWN = "unknown"
"""The model that played imported games, and the parent of a model from elsewhere."""


@dataclass(frozen=True)
class GamesFile:
    """``item``, ``node`` and ``version`` are named as in an exclusion."""

    serial: int
    games: int
    model: str | None
    item: str | None = None
    node: str | None = None
    version: int | None = None
    file: str | None = None


@dataclass
class Run:
    key: str
    files: set = field(default_factory=set)
    """Those that it has played, imported or inherited."""
    source: "Run | None" = None
    """The run whose games it trains on instead."""
    exclusions: dict = field(default_factory=dict)
    """For each condition, as a field and its value: the serial of the last file that it covers."""
    abandoned: set = field(default_factory=set)
    """The models whose games its last rollback has excluded."""
    seeds: dict = field(default_factory=dict)
    is_followed: bool = False
    """Whether a user has named it in a league. That does not pass to a new run of its name."""
    is_hurt: bool = False
    """Whether it has had a fault of its own since it was last seen to advance. Only then may its loops fail."""


@dataclass
class Loop:
    id: str
    run: Run
    settings: list = field(default_factory=list)
    """Each of its settings so far, after the time from which they held."""
    trainings: int = 0
    """Those that gave a model."""
    request: dict = field(default_factory=dict)
    warnings: list = field(default_factory=list)
    """Both are those of its start."""
    games: Counter = field(default_factory=Counter)
    """The games that its completed items have really played, by purpose."""
    milestones: dict = field(default_factory=dict)
    """For each gate that a milestone has followed, its trainings by then. A slow gate may end after later ones."""
    has_lost_games: bool = False
    is_paused: bool = False
    is_cancelled: bool = False
    """Both say what its user has asked for."""

    def settings_at(self, time_s):
        return [settings for since_s, settings in self.settings if since_s <= time_s][-1]


class Ledger:
    def __init__(self):
        self.runs = {}
        self.loops = {}
        self.files = {}
        self.parents = defaultdict(lambda: UNKNOWN)
        """The model whose weights each one was trained from; None for random weights."""
        self.strengths = defaultdict(int)
        """The true strength of each model. The stronger one wins every game. A model from elsewhere has 0."""
        self.weights_in_state = {}
        self.banned = set()

    def run(self, key):
        return self.runs.setdefault(key, Run(key))

    def add_file(self, run, sha256, **origin):
        self.files[sha256] = GamesFile(len(self.files), file=sha256, **origin)
        run.files.add(sha256)

    def inherit(self, run, parent):
        """Give a run the games that another has now, with their exclusions."""
        parent = parent.source or parent
        run.files |= parent.files
        for condition, last_serial in parent.exclusions.items():
            run.exclusions.setdefault(condition, min(last_serial, len(self.files) - 1))

    def set_source(self, run, source):
        if run.source is not None and source is None:
            self.inherit(run, run.source)
        elif run.source is not None:
            run.files |= run.source.files  # A training may have got its window already.
        run.source = source

    def delete(self, run):
        """The runs on its games get them as their own."""
        del self.runs[run.key]
        for other in self.runs.values():
            if other.source is run:
                self.set_source(other, None)

    def note_seed(self, run, item):
        if (seed := item["config"].get("seed")) is not None:
            first = run.seeds.setdefault(seed, item["work_id"])
            require(first == item["work_id"], "a run plays the same seed twice", f"{first} and {item['work_id']}")

    def check_window(self, run, item, hashes, updated):
        """``updated`` is the model whose weights the training goes on from."""
        name = item["work_id"]
        owner = run.source or run
        for sha256 in hashes:
            require(sha256 in self.files, "a training gets games that do not exist", f"{name}: {sha256}")
            file = self.files[sha256]
            require(sha256 in run.files or sha256 in owner.files, "a training gets foreign games", f"{name}: {file}")
            require(not self._is_excluded(owner, file), "a training gets excluded games", f"{name}: {file}")
        files = [self.files[sha256] for sha256 in dict.fromkeys(hashes)]
        require(files, "a training gets no games", f"{name}: {item.get('game_dataset')}")
        if (loop := self.loops.get((item.get("origin") or {}).get("loop"))) is not None:
            self._check_amount(loop, name, files)
            settings = loop.settings_at(datetime.fromisoformat(item["created_at"]).timestamp())
            if settings.get("max_lag") is not None:
                self._check_lag(name, files, updated, settings["max_lag"])

    def _is_excluded(self, run, file):
        if file.node in self.banned or file.model in run.abandoned:
            return True
        conditions = run.exclusions.items()
        return any(getattr(file, name) == value and file.serial <= last for (name, value), last in conditions)

    def _check_amount(self, loop, name, files):
        """A generation may have begun under any of the loop's settings."""
        games = sum(file.games for file in files)
        for _, settings in loop.settings:
            if settings.get("games_from") and not settings["endless"]:
                return  # It does not count games, and its trainer says whether they are enough.
            wanted = min(settings.get("num_games", DEFAULT_GAMES), settings.get("window_games", math.inf))
            if games >= wanted or len(files) >= settings.get("window", math.inf):
                return
        require(loop.has_lost_games, "a training gets too few games", f"{name}: {games} with {settings}")

    def _check_lag(self, name, files, updated, max_lag):
        line = [updated]
        while len(line) <= max_lag and line[-1] is not None and self.parents[line[-1]] != UNKNOWN:
            line.append(self.parents[line[-1]])
        for file in files:
            require(file.model in line, "a training gets games that are too old", f"{name}: {file} is not of {line}")
