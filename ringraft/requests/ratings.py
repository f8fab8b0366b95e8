"""Requests about ratings, game results and matches between runs."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Annotated

from ringraft.base.rfc3339 import TIME
from ringraft.base.schema import (
    ID,
    INTEGER_MAX,
    NAME,
    NODE_ID,
    Array,
    Boolean,
    Either,
    Field,
    Integer,
    Map,
    Nullable,
    Number,
    String,
)
from ringraft.bounds import RESULT_GAMES_MAX, RESULT_KEY_CHARS_MAX, RESULT_POINTS_MAX
from ringraft.games import player_name
from ringraft.games.arguments import NAMED_AGENT, PLAYERS_MAX, SIMULATIONS, SIMULATIONS_MAX
from ringraft.requests.base import AT_RUN_TIME, PAGE_DEFAULT, Cursor, PageSize, Request
from ringraft.requests.runs import RUN_DOC, RUN_NAME, RUN_NAMES_DOC

PLAYER = String(
    player_name.CHARS_MAX,
    1,
    what=f"a name of {player_name.RULE}",
    parse=lambda text: text if player_name.is_name(text) else None,
)
AGENT = replace(PLAYER, what=f"an agent: a model's SHA-256 (optionally with @SIMULATIONS), or {PLAYER.what}")
CONFIG = String(256, 1)
COUNT = Integer(0, RESULT_GAMES_MAX)
KEY = String(RESULT_KEY_CHARS_MAX, 1)
MATCH_GAMES_MAX = 100_000
MATRIX_SIZE_MAX = 50
"""A full matrix of this size is 300 kB."""
GENERATION_MAX = 1 << 40

Candidate = Annotated[str | None, Field(AGENT, "The player whose wins, draws and losses are given.")]
Opponent = Annotated[str | None, Field(AGENT, "The player in all other seats.")]
Wins = Annotated[int | None, Field(COUNT, "The candidate's wins. Default: 0.")]
Draws = Annotated[int | None, Field(COUNT, "The games whose first place all seats share. Default: 0.")]
Losses = Annotated[int | None, Field(COUNT, "The candidate's losses. Default: 0.")]
Seats = Annotated[
    list[str] | None,
    Field(
        Array(AGENT, PLAYERS_MAX, 2, unique=True), "Alternatively, a single game: the agent in each seat.", refers=True
    ),
]
Points = Annotated[
    list[float] | None,
    Field(
        Array(Number(-RESULT_POINTS_MAX, RESULT_POINTS_MAX), PLAYERS_MAX, 2),
        "The score of each seat; higher is better.",
        refers=True,
    ),
]


class OfVariant(Request):
    config: Annotated[str, Field(CONFIG, "A game or a variant.")]


class RatingsQuery(Request):
    config: Annotated[str | None, Field(CONFIG, f"{RUN_DOC} Default: all.", refers=True)] = None
    limit: PageSize = PAGE_DEFAULT
    cursor: Cursor = None


class MatchWorkersQuery(Request):
    config: Annotated[str | None, Field(CONFIG, "The variant that the `available` workers must offer.")] = None


class BucketQuery(Request):
    bucket: Annotated[int, Field(AT_RUN_TIME, "The bucket's number.")]
    after: Annotated[str, Field(KEY, "The last key already read.", refers=True)] = ""
    limit: Annotated[int | None, Field(AT_RUN_TIME, "Page size.")] = None


class MatrixQuery(Request):
    config: Annotated[str, Field(NAME, RUN_DOC)]
    first: Annotated[int, Field(Integer(1, GENERATION_MAX), "The first generation. Default: {default}.")] = 1
    last: Annotated[
        int,
        Field(Integer(1, GENERATION_MAX), "The last generation, from `first` on. Default: the newest.", refers=True),
    ] = GENERATION_MAX
    size: Annotated[
        int, Field(Integer(1, MATRIX_SIZE_MAX), "The most rows. More generations are grouped. Default: {default}.")
    ] = 10


class NewResult(Request):
    board_type: Annotated[
        str, Field(String(64, 1, "^[A-Za-z0-9][A-Za-z0-9._-]*$", what="a game name"), "A game or a variant.")
    ]
    num_players: Annotated[
        int, Field(Integer(2, PLAYERS_MAX), "Default: {default}, unless the game is for more.", refers=True)
    ] = 2
    result_id: Annotated[
        str | None,
        Field(ID, "An id for these games. Sending the same id again never has a second effect.", refers=True),
    ] = None
    candidate: Candidate = None
    opponent: Opponent = None
    wins: Wins = None
    draws: Draws = None
    losses: Losses = None
    seats: Seats = None
    points: Points = None
    simulations: Annotated[
        int | None,
        Field(
            Integer(1, SIMULATIONS_MAX),
            f"Search simulations per move of the models that have no `@SIMULATIONS` suffix. Default: {SIMULATIONS}.",
        ),
    ] = None


class ImportedResult(Request):
    key: Annotated[str, Field(KEY, "What identifies these games in the variant. Each key counts once.")]
    exported_key: Annotated[
        str, Field(KEY, "Their `key` in `/elo/history`. If this cluster has it, they are known.")
    ] = ""
    candidate: Candidate = None
    opponent: Opponent = None
    wins: Wins = None
    draws: Draws = None
    losses: Losses = None
    seats: Seats = None
    points: Points = None
    shared: Annotated[
        dict[str, int] | None,
        Field(Map(COUNT, PLAYERS_MAX), "Of the draws, those that fewer than all seats share, by that number."),
    ] = None
    void: Annotated[int, Field(COUNT, "The games without a result.")] = 0
    distinct: Annotated[
        int | None, Field(Integer(1, RESULT_GAMES_MAX), "How many of the games were different, if some were repeats.")
    ] = None


class ResultImport(OfVariant):
    import_id: Annotated[
        str, Field(AT_RUN_TIME, "The `work_id` of the new results, by which `/elo/exclude` selects them.")
    ]
    results: Annotated[list[ImportedResult], Field(AT_RUN_TIME, "As for `/elo/result`.")]
    names: Annotated[dict[str, str] | None, Field(AT_RUN_TIME, "Names for those models that have none.")] = None
    again: Annotated[
        str | None,
        Field(
            String(16, 1, "^[0-9a-z]+$", "lower-case letters or digits"),
            "Take the results of excluded imports as new. This is appended to `import_id`, after a `-`.",
        ),
    ] = None
    keeps_keys: Annotated[
        bool, Field(Boolean(), "Store each result under its `exported_key`, which no other result may have.")
    ] = False
    dry_run: Annotated[bool, Field(Boolean(), "Only say which results are known.")] = False


class SelectedResults(Request):
    config: Annotated[str, Field(CONFIG, "A game or a variant. Its runs share one list of results.")]
    item: Annotated[str, Field(AT_RUN_TIME, "The `work_id` of a result, or the id of its plan, campaign or loop.")] = ""
    agent: Annotated[
        str,
        Field(
            Either((NAMED_AGENT, AGENT), AGENT.what),
            "An agent that played. A model stands for itself at any search depth.",
            refers=True,
        ),
    ] = ""
    node: Annotated[str, Field(NODE_ID, "The worker that played.", refers=True)] = ""
    since: Annotated[str, Field(TIME, "The results that ended at this time or later.", refers=True)] = ""
    until: Annotated[str, Field(TIME, "The results that ended before this time.", refers=True)] = ""
    why: Annotated[str, Field(AT_RUN_TIME, "A note that is listed with the exclusion.")] = ""
    dry_run: Annotated[bool, Field(Boolean(), "Only say what would change.")] = False


class NewAgentName(OfVariant):
    agent: Annotated[str, Field(AGENT, "A model, which may be followed by `@SIMULATIONS`.")]
    name: Annotated[str | None, Field(Nullable(PLAYER), "Its new name. Null removes the name.")]


class NewMatch(Request):
    config: Annotated[str, Field(NAME, "A game or a variant.")]
    names: Annotated[list[str], Field(Array(RUN_NAME, 2, 2), RUN_NAMES_DOC)]
    generations: Annotated[
        Sequence[int] | None,
        Field(
            Array(Integer(0, INTEGER_MAX), 2, 2),
            "The generation that plays for each run. 0 is its best model, which is the default.",
            refers=True,
        ),
    ] = None
    num_games: Annotated[int, Field(Integer(2, MATCH_GAMES_MAX), "{default} when left out.")] = 200
    """The default measures a difference to about 50 Elo."""
