"""The settings of a training loop. Each is declared once, in ``LoopSettings``.

The schemas of ``loop start``, ``loop set`` and game.yaml, the help, the manual's table and every list of names are
derived from that. The help imports this module, so it must not import the state machine.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final, Literal

from ringraft.base.schema import (
    ID,
    INTEGER_MAX,
    Anything,
    Array,
    Boolean,
    Checker,
    Choice,
    Field,
    Integer,
    Map,
    Nullable,
    Number,
    String,
)
from ringraft.games.arguments import (
    CONTENT,
    GAME_FIELDS,
    GAMES_MAX,
    GAMES_PER_ITEM,
    GENERATION,
    ITEM_GAMES_MAX,
    JUDGING_FIELDS,
    NAMED_MODEL,
    NEEDS,
    PARAMS,
    PLAYERS,
    RATING_SHARE,
    SIMULATIONS_MAX,
    TRAINING,
    TRAINING_NAME,
)
from ringraft.games.loop_traits import (
    GameDefault,
    Guard,
    LoopKind,
    Setting,
    Stage,
    Summary,
    Traits,
    Warn,
    declared_in,
    setting,
)

GENERATIONS_MAX: Final = 1_000_000
GENERATION_GAMES_MAX: Final = 1_000_000
LAG_MAX: Final = 100
"""Each claim of a loop with ``max_lag`` follows so many ancestors of its model."""
DOLLARS_MAX: Final = 10_000_000
WINDOW_FILES_MAX: Final = 100_000
COUNT_MAX: Final = 1 << 40
"""Both are limits of the state machine too."""
WINDOWS: Final = ("window", "window_games")
"""The two measures of a window. Giving one removes the other."""
LEAGUE_SIZE_MAX: Final = 32
NAMED_MEMBERS_MAX: Final = 16
"""With the earlier models, they are few enough for rating games to measure each."""
MEMBER: Final = String(
    256, 1, f"^{TRAINING_NAME}(?:@[0-9]{{1,9}})?$", "a fixed agent, a run as GAME:NAME, or a model as GAME[:NAME]@N"
)

WINDOW: Final = 60
PLAY_SIMULATIONS: Final = 50
FIRST_SIMULATIONS: Final = 8
EPOCHS: Final = 10

ORIGIN: Final = Traits(
    can_change=False,
    is_restored=False,
    is_compared=False,
    is_audited=False,
    guard=Guard.MODELS,
    warns=Warn.NEVER,
    game_default=GameDefault.NOWHERE,
)
"""A setting that says which run a loop trains, and where it starts."""
LEARNING: Final = Traits(
    can_change=True,
    is_restored=True,
    is_compared=True,
    is_audited=False,
    guard=Guard.MODELS,
    warns=Warn.ALWAYS,
    game_default=GameDefault.UNDER_LOOP,
)
"""A setting that says how a run trains, so that a bad value can harm its models."""
STEERING: Final = Traits(
    can_change=True,
    is_restored=False,
    is_compared=False,
    is_audited=False,
    guard=Guard.MODELS,
    warns=Warn.NEVER,
    game_default=GameDefault.UNDER_LOOP,
)
"""A setting that says how long or where a run trains."""
SAFEGUARD: Final = replace(STEERING, is_audited=True, warns=Warn.IF_OMITTED)
"""A setting that lets a loop stop or go back by itself."""
_OPTION: Final = replace(LEARNING, game_default=GameDefault.UNDER_PARAMS)
_PLACEMENT: Final = replace(
    STEERING, is_compared=True, guard=Guard.NONE, warns=Warn.ALWAYS, game_default=GameDefault.UNDER_STAGES
)


@dataclass(frozen=True, slots=True, kw_only=True)
class LoopSettings:
    """A loop's settings with their defaults. The manual and comparisons list them in this order."""

    given: Mapping[str, Any] = field(default_factory=dict)
    """The settings that the loop's config has, by name and without defaults."""

    board_type: str | None = setting(
        GAME_FIELDS["board_type"], default=None, traits=ORIGIN, unused_in=(), affects=(), since=0
    )
    num_players: int | None = setting(PLAYERS, default=None, traits=ORIGIN, unused_in=(), affects=(), since=0)
    params: Mapping[str, Any] | None = setting(
        replace(PARAMS, always_valid=Map(Anything(), 0)),
        default=None,
        traits=replace(_OPTION, is_compared=False, guard=Guard.NONE),
        unused_in=(),
        affects=(Stage.SELFPLAY, Stage.TRAIN, Stage.MATCH),
        since=0,
        summary=Summary("values for the game's parameters", "JSON"),
    )
    name: str | None = setting(
        Field(ID, "The name of the run, which has its own games, state and models. Starting it again continues it."),
        default=None,
        traits=ORIGIN,
        unused_in=(),
        affects=(),
        since=0,
    )
    generations: int = setting(
        Field(Integer(1, GENERATIONS_MAX), "Rounds of self-play, training and gate. Default: {default}."),
        default=3,
        traits=STEERING,
        unused_in=(LoopKind.ENDLESS,),
        affects=(),
        since=0,
        summary=Summary("how many generations to train"),
    )
    num_games: int = setting(
        Field(
            Integer(1, GENERATION_GAMES_MAX),
            "Self-play games per generation. Default: {default}, eight items if self-play has `parallel_games`, "
            "or more if matches have long rounds.",
        ),
        default=200,
        traits=LEARNING,
        unused_in=(),
        affects=(Stage.TRAIN,),
        since=0,
        summary=Summary("games of self-play in each generation"),
    )
    games_per_item: int | None = setting(
        Field(
            Integer(1, ITEM_GAMES_MAX),
            f"Games per item. Default: {GAMES_PER_ITEM}, or more if the stage has `parallel_games` "
            "or a loop with an end would have too many items.",
            refers=True,
        ),
        default=None,
        traits=replace(LEARNING, is_compared=False),
        unused_in=(),
        affects=(),
        since=0,
    )
    simulations: int | None = setting(
        Field(
            Integer(1, SIMULATIONS_MAX),
            f"Simulations per move with a model. Default in built-in games: {PLAY_SIMULATIONS}.",
        ),
        default=None,
        traits=_OPTION,
        unused_in=(),
        affects=(Stage.SELFPLAY, Stage.MATCH),
        since=0,
    )
    first_simulations: int | None = setting(
        Field(
            Integer(1, SIMULATIONS_MAX),
            f"Simulations per move without a model. Default in built-in games: {FIRST_SIMULATIONS}.",
        ),
        default=None,
        traits=_OPTION,
        unused_in=(LoopKind.WITHOUT_SELFPLAY, LoopKind.TRAINER_PLAYS),
        affects=(),
        since=0,
    )
    epochs: int | None = setting(
        Field(Integer(1, 1000), f"Epochs per training. Default in built-in games: {EPOCHS}."),
        default=None,
        traits=_OPTION,
        unused_in=(),
        affects=(Stage.TRAIN,),
        since=0,
    )
    judge_games: int = setting(
        Field(Integer(2, GAMES_MAX), "Games of the gate, in which a new model plays the best one. Default: {default}."),
        default=40,
        traits=LEARNING,
        unused_in=(),
        affects=(),
        since=0,
        summary=Summary("games of each gate"),
    )
    final_games: int = setting(
        Field(
            Integer(2, GAMES_MAX), "Games that the loop's last best model plays against its first. Default: {default}."
        ),
        default=200,
        traits=STEERING,
        unused_in=(LoopKind.ENDLESS,),
        affects=(),
        since=0,
        summary=Summary("games of the best model against the starting model"),
    )
    threshold: float = setting(
        Field(
            Number(0.5, 1),
            "The score that passes the gate, where 0.5 is even for any number of players. Default: {default}.",
        ),
        default=0.55,
        traits=LEARNING,
        unused_in=(),
        affects=(),
        since=0,
    )
    rating_share: float = setting(
        JUDGING_FIELDS["rating_share"], default=RATING_SHARE, traits=LEARNING, unused_in=(), affects=(), since=0
    )
    endless: bool = setting(
        Field(Boolean(), "Run self-play, training and rating side by side until the loop is cancelled."),
        default=False,
        traits=replace(ORIGIN, is_compared=True, game_default=GameDefault.UNDER_LOOP),
        unused_in=(),
        affects=(),
        since=0,
        summary=Summary("true keeps every slot busy until you cancel the loop"),
    )
    forked_from: str | None = setting(
        Field(GENERATION, "Fork: start a new run with the model, state and games of this generation."),
        default=None,
        traits=replace(ORIGIN, is_compared=True),
        unused_in=(),
        affects=(),
        since=0,
        summary=Summary("fork this new run from that generation", "RUN@N"),
        name="from",
    )
    games_from: str | None = setting(
        Field(
            Nullable(TRAINING),
            "Play no games, and train on those of this run; `-` is the run without a name. "
            "Without it, a run that did so takes over: it keeps those games, and plays the next ones.",
        ),
        default=None,
        traits=replace(STEERING, is_compared=True, game_default=GameDefault.NOWHERE),
        unused_in=(),
        affects=(Stage.TRAIN,),
        since=0,
        summary=Summary("play no games, and train on those of that run", "RUN"),
    )
    model: str | None = setting(
        Field(
            Nullable(NAMED_MODEL),
            "The model to start from, or null for none. "
            "Default: the best model, but a built-in game's loop with an end and no name starts without one.",
            refers=True,
            always_valid=Nullable(CONTENT),
        ),
        default=None,
        traits=replace(ORIGIN, is_audited=True),
        unused_in=(),
        affects=(),
        since=0,
    )
    window: int | None = setting(
        Field(
            Integer(1, WINDOW_FILES_MAX),
            f"Train on the newest items that hold this many files. "
            f"Default: {WINDOW}, or all new games if that is more.",
        ),
        default=None,
        traits=LEARNING,
        unused_in=(LoopKind.TRAINER_PLAYS,),
        affects=(Stage.TRAIN,),
        since=0,
    )
    window_games: int | None = setting(
        Field(Integer(1, COUNT_MAX), "Train on the newest items that hold this many games, instead of `window`."),
        default=None,
        traits=LEARNING,
        unused_in=(LoopKind.TRAINER_PLAYS,),
        affects=(Stage.TRAIN,),
        since=0,
    )
    lead_games: int = setting(
        Field(
            Integer(0, COUNT_MAX),
            "Endless loops: start no self-play while this many games wait for their first training. "
            "At least `num_games`. Default: no limit once there is a model. With 0, there is none before that either.",
            refers=True,
        ),
        default=0,
        traits=replace(LEARNING, is_compared=False),
        unused_in=(LoopKind.WITH_END, LoopKind.WITHOUT_SELFPLAY, LoopKind.TRAINER_PLAYS),
        affects=(Stage.TRAIN,),
        since=0,
    )
    play_ahead: bool = setting(
        Field(
            Boolean(),
            "Play on during a training and its gate. With false, self-play waits for them, so that each promoted model "
            "plays the next games. Default: {default}.",
        ),
        default=True,
        traits=LEARNING,
        unused_in=(LoopKind.WITHOUT_SELFPLAY, LoopKind.TRAINER_PLAYS),
        affects=(Stage.TRAIN,),
        since=15,
        summary=Summary("false makes self-play wait for each training and gate"),
    )
    max_lag: int | None = setting(
        Field(
            Nullable(Integer(0, LAG_MAX)),
            "Train only on games whose model is at most this many trainings older than the one that is updated. "
            "With 0, self-play waits during each training and gate. Null or left out for no limit.",
            refers=True,
        ),
        default=None,
        traits=LEARNING,
        unused_in=(LoopKind.TRAINER_PLAYS,),
        affects=(Stage.TRAIN,),
        since=10,
        summary=Summary("0 trains only on games of the model that is updated", "N"),
    )
    gate: bool | None = setting(
        JUDGING_FIELDS["gate"],
        default=None,
        traits=replace(LEARNING, is_audited=True),
        unused_in=(),
        affects=(),
        since=0,
        summary=Summary("false promotes every model that can play", "true"),
    )
    league_share: float = setting(
        Field(
            Number(0, 1),
            "The share of items whose `{opponent}` is from the league. The others get the best model. "
            "Default: {default}.",
            refers=True,
        ),
        default=0.4,
        traits=LEARNING,
        unused_in=(),
        affects=(Stage.SELFPLAY,),
        since=10,
    )
    league_size: int = setting(
        Field(
            Integer(0, LEAGUE_SIZE_MAX), "The most earlier best models in the league. Default: {default}.", refers=True
        ),
        default=8,
        traits=LEARNING,
        unused_in=(),
        affects=(Stage.SELFPLAY,),
        since=10,
    )
    league: Sequence[str] | None = setting(
        Field(
            Array(MEMBER, NAMED_MEMBERS_MAX),
            "Further members of the league: fixed agents, single models, and runs, whose best model is followed. "
            "Each gets at least an even part of `league_share`.",
            refers=True,
        ),
        default=None,
        traits=LEARNING,
        unused_in=(),
        affects=(Stage.SELFPLAY,),
        since=10,
    )
    on_collapse: Literal["warn", "pause", "rollback"] = setting(
        Field(
            Choice(("warn", "pause", "rollback")),
            "What the loop does when its models fall far below their peak. Default: {default}. `rollback` "
            "goes back to the strongest with its settings and code, and pauses if they fall again before passing it.",
        ),
        default="pause",
        traits=replace(SAFEGUARD, guard=Guard.ROLLBACK),
        unused_in=(),
        affects=(),
        since=9,
        summary=Summary("or rollback, or warn, when a model gets far worse"),
    )
    on_plateau: Literal["warn", "pause"] = setting(
        Field(
            Choice(("warn", "pause")), "What the loop does when its models stop improving. By default it only warns."
        ),
        default="warn",
        traits=SAFEGUARD,
        unused_in=(),
        affects=(),
        since=9,
    )
    budget: float | None = setting(
        Field(
            Nullable(Number(0, DOLLARS_MAX, above=True)),
            "Pause once the loop has cost this many dollars; null for never.",
        ),
        default=None,
        traits=SAFEGUARD,
        unused_in=(),
        affects=(),
        since=9,
        summary=Summary("pause when the loop has cost this much", "DOLLARS"),
    )
    seed: int | None = setting(
        Field(
            Integer(0, INTEGER_MAX),
            "Random seed of games and trainings. With `play_ahead=false`, the same seed trains the same models. "
            "Default: derived from the loop's id.",
        ),
        default=None,
        traits=ORIGIN,
        unused_in=(LoopKind.ENDLESS,),
        affects=(),
        since=0,
    )
    requirements: Mapping[str, Any] | None = setting(
        NEEDS["requirements"], default=None, traits=_PLACEMENT, unused_in=(), affects=(), since=0
    )
    stage_requirements: Mapping[str, Any] | None = setting(
        NEEDS["stage_requirements"], default=None, traits=_PLACEMENT, unused_in=(), affects=(), since=0
    )

    @classmethod
    def of(cls, config: Mapping[str, Any]) -> LoopSettings:
        """Read the settings from a request, or from a config that may hold other fields too. Nothing is validated."""
        given = {name: value for name, value in config.items() if name in SETTINGS}
        values = {SETTINGS[name].attribute: value for name, value in given.items() if value is not None}
        return cls(given=given, **values)

    @classmethod
    def of_unchecked(cls, config: Mapping[str, Any]) -> LoopSettings:
        """Like ``of``, but an invalid value counts as omitted. A step that was added by hand may hold anything."""
        return cls.of({name: value for name, value in config.items() if _is_valid(name, value)})

    def kinds(self, *, trainer_plays: bool) -> tuple[LoopKind, ...]:
        kind = LoopKind.ENDLESS if self.endless else LoopKind.WITH_END
        if trainer_plays:
            return kind, LoopKind.TRAINER_PLAYS
        return (kind, LoopKind.WITHOUT_SELFPLAY) if self.games_from else (kind,)

    @property
    def is_in_lockstep(self) -> bool:
        """Whether self-play waits during each training and gate."""
        return not self.play_ahead or self.max_lag == 0

    @property
    def is_repeatable(self) -> bool:
        """Whether the seed alone must decide the models (``training/controller/repeatable.py``)."""
        return self.seed is not None and self.is_in_lockstep and not self.endless

    @property
    def league_names(self) -> list[str]:
        """The names of the league's settings that were given."""
        return [name for name in self.given if name.startswith("league")]

    def value_of(self, name: str) -> Any:
        return getattr(self, SETTINGS[name].attribute)


SETTINGS: Final[Mapping[str, Setting]] = declared_in(LoopSettings, besides=("given",))
_CHECKERS: Final = {name: Checker(declared.field.type) for name, declared in SETTINGS.items()}


def _is_valid(name: str, value: Any) -> bool:
    return name in _CHECKERS and _CHECKERS[name].accepts(value)


def fields_where(is_chosen: Callable[[Setting], object]) -> dict[str, Field]:
    """Return the schemas of the chosen settings by name."""
    return {name: declared.field for name, declared in SETTINGS.items() if is_chosen(declared)}


def is_restored(name: str) -> bool:
    """Whether a recovery restores what a run's record of changes calls ``name``, such as ``params.visits``."""
    return name not in SETTINGS or SETTINGS[name].traits.is_restored


def changed(config: Mapping[str, Any], changes: Mapping[str, Any]) -> dict[str, Any]:
    """Apply the changes of ``loop set`` to a loop's config. None removes a field."""
    return {name: value for name, value in {**config, **changes}.items() if value is not None or name not in changes}


def with_defaults(defaults: Mapping[str, Any], request: Mapping[str, Any]) -> dict[str, Any]:
    """Fill a request with its game's defaults. A default gives way to a requested field that contradicts it."""
    fitting = dict(defaults)
    if "generations" in request:
        fitting.pop("endless", None)
    if not request.keys().isdisjoint(WINDOWS):
        fitting = {name: value for name, value in fitting.items() if name not in WINDOWS}
    for name in ("lead_games", "window_games"):
        if fitting.get(name):
            fitting[name] = max(fitting[name], request.get("num_games", 0))
    return fitting | dict(request)
