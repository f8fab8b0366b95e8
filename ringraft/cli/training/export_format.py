"""The two files of an export that an import checks: its manifest, and each line of its list of items."""

from collections.abc import Sequence
from typing import Annotated

from ringraft.base.schema import Anything, Array, Boolean, Field, Integer, Nullable, Object, String
from ringraft.bounds import IMPORT_FILES_MAX, IMPORT_GENERATION_MAX
from ringraft.requests.base import Request
from ringraft.requests.datasets import AMOUNT, POSITION, WINDOW_SIZE, ItemOrigin
from ringraft.responses.parts import Json
from ringraft.responses.training import WindowLimits
from ringraft.state.training.decide.generation import GENERATIONS_MAX

MANIFEST, ITEMS = "dataset.json", "items.jsonl"
FORMAT_KEY, FORMAT = "ringraft_dataset", 1
PATH = String(4096, 1)


class ExportedItem(ItemOrigin):
    games: Annotated[int, Field(AMOUNT)]
    rows: Annotated[int, Field(AMOUNT)]
    time_ms: Annotated[int, Field(POSITION)]
    files: Annotated[list[str], Field(Array(PATH, IMPORT_FILES_MAX))]
    excluded: Annotated[bool, Field(Boolean())] = False


class ExportedGeneration(Request):
    generation: Annotated[int, Field(Integer(1, IMPORT_GENERATION_MAX))]
    file: Annotated[str, Field(PATH)]


class Manifest(Request, kw_only=True):
    IS_OPEN = True

    ringraft_dataset: Annotated[int, Field(Integer(FORMAT, FORMAT))]
    dataset: Annotated[str, Field(PATH)] = ""
    born: Annotated[object, Field(Anything())] = None
    is_complete: Annotated[bool, Field(Boolean())] = False
    window_size: Annotated[WindowLimits, Field(WINDOW_SIZE)]
    trained: Annotated[list[str], Field(Array(PATH, 1000))]
    model: Annotated[str | None, Field(Nullable(PATH))]
    state: Annotated[str | None, Field(Nullable(PATH))]
    generations: Annotated[
        Sequence[ExportedGeneration], Field(Array(ExportedGeneration.schema(), GENERATIONS_MAX))
    ] = ()
    state_generation: Annotated[int | None, Field(Nullable(Integer(1)))] = None
    results: Annotated[Sequence[str], Field(Array(PATH, 1000))] = ()
    code: Annotated[str | None, Field(Nullable(PATH))] = None
    versions: Annotated[object, Field(Anything())] = None
    """The commit and the directory of each version of the code, for people."""
    loop: Annotated[Json | None, Field(Nullable(Object({}, open=True)))] = None
