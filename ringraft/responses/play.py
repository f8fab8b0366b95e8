"""How generations played: statistics, game records, and games for the viewer."""

from typing import Literal, NotRequired, TypedDict


class PlayStats(TypedDict):
    generation: int
    """0 for the games without a model."""
    games: int
    means: dict[str, float]


class GamesLag(TypedDict):
    """How many trainings lie between the models that played a training's games and the model that it updated."""

    mean: float | None
    max: int | None
    """Both are null if all games are unknown."""
    fresh_share: float
    """The share of all its games that the updated model itself played."""
    unknown_games: int
    """Those that neither that model nor one of its ancestors played, such as imported ones."""


class RecordFile(TypedDict):
    name: str
    sha256: str
    bytes: int
    is_viewable: bool


class SampledItem(TypedDict):
    generation: int
    work_id: str
    stage: Literal["selfplay", "match"]
    node: str
    opponent: str | None
    opponent_generation: int | None
    artifacts: list[RecordFile]


class GameRecords(TypedDict):
    config: str
    items: list[SampledItem]
    next: int | None


class ViewerMove(TypedDict):
    board: list[str]
    move: NotRequired[str | None]
    value: NotRequired[float | None]


class ViewerGame(TypedDict):
    players: list[str]
    result: str
    style: NotRequired[Literal["cells", "go", "hex", "chess", "text"]]
    moves: list[ViewerMove]


class ViewerFile(TypedDict):
    games: list[ViewerGame]
    fault: str | None
    """Why the rest of the file is left out."""
