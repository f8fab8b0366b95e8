"""Requests that add, change and list work items."""

from collections.abc import Sequence
from typing import Annotated, get_args

from msgspec import UNSET, UnsetType

from ringraft.base.rfc3339 import TIME
from ringraft.base.schema import (
    ID,
    NAME,
    NODE_ID,
    Array,
    Boolean,
    Choice,
    Field,
    Integer,
    Nullable,
    Number,
    Object,
    String,
)
from ringraft.bounds import AVOIDED_NODES_MAX, COUNT_MAX, GANG_SIZE_MAX, WINDOW_FILES_MAX
from ringraft.bundles.git_commit import GIT
from ringraft.items.item_fields import ATTEMPTS, GRACE_S, REQUIREMENTS, TIMEOUT_S
from ringraft.requests.base import AT_RUN_TIME, CURSOR_DOC, PAGE_DEFAULT, Cursor, PageSize, Paging, Request
from ringraft.responses.parts import GitCommit, Json
from ringraft.responses.work import ItemState

WAIT_S_MAX = 60
DETAIL_CHARS_MAX = 65_536
ANY_OBJECT = Object({}, open=True)
PRIORITY = Integer(0, 100)
SET_BY_CLUSTER = (
    *("state", "attempt", "parent", "created_at", "started_at", "finished_at"),
    *("lease", "progress", "result", "error", "artifacts", "history"),
)

WindowFiles = Annotated[
    int, Field(Integer(1, WINDOW_FILES_MAX), "The window is the newest whole items that hold this many files.")
]
WindowGames = Annotated[
    int, Field(Integer(1, COUNT_MAX), "The window is the newest whole items that hold this many games.")
]
Timeout = Annotated[float | None, Field(Nullable(TIMEOUT_S), "Maximum run time of one attempt.")]
Requirements = Annotated[Json | None, Field(Nullable(REQUIREMENTS), "Resources that the node must have.")]


def window_size(games: int, files: int) -> tuple[int, int, int] | None:
    """The games, items and files of a window; None if neither amount is given. With both, the window holds both."""
    return (games, 0, files) if games or files else None


class WindowQuery(Request):
    window: WindowFiles = 0
    window_games: WindowGames = 0


class RerunOf(Request):
    work_id: Annotated[str, Field(ID, "The earlier item.")]
    resume: Annotated[
        bool, Field(Nullable(Boolean()), "Begin with its checkpoint and progress. Default: {default}.")
    ] = False


class Gang(Request):
    size: Annotated[int, Field(Integer(1, GANG_SIZE_MAX), "The number of workers needed at the same time.")]
    timeout_s: Annotated[
        float,
        Field(
            Nullable(Number(1, 3600)),
            "Seconds in which its reserved workers must claim it once all have room. Default: {default}.",
        ),
    ] = 60


class GameDataset(Request):
    name: Annotated[str | UnsetType | None, Field(Nullable(ID), "The run's name. Default: the run without a name.")] = (
        UNSET
    )
    window: WindowFiles = 0
    window_games: WindowGames = 0

    @property
    def experiment(self) -> str:
        return self.name if isinstance(self.name, str) else ""


class NewWorkItem(Request):
    """An item to add. Inside another request it stays JSON, because its original keys choose how it is built."""

    REFUSED = dict.fromkeys(SET_BY_CLUSTER, "is set by the cluster; leave it out")

    work_type: Annotated[str, Field(ID, "The work type that a worker must offer to run the item.")]
    config: Annotated[Json | UnsetType | None, Field(Nullable(ANY_OBJECT), "The executor's input.")] = UNSET
    work_id: Annotated[str | None, Field(Nullable(ID), "Unique, ignoring case. Default: a generated id.")] = None
    priority: Annotated[int, Field(Nullable(PRIORITY), "Higher runs first. Default: {default}.")] = 50
    max_attempts: Annotated[int, Field(Nullable(ATTEMPTS), "Default: {default}.")] = 3
    timeout_s: Timeout = None
    grace_s: Annotated[
        float | None, Field(Nullable(GRACE_S), "Seconds between SIGTERM and SIGKILL when the item is stopped.")
    ] = None
    depends_on: Annotated[Sequence[str], Field(AT_RUN_TIME, "Items that must finish first.", refers=True)] = ()
    on_dependency_failure: Annotated[str, Field(Nullable(Choice(("cancel", "run", "wait"))), "Default: {default}.")] = (
        "cancel"
    )
    not_before: Annotated[str | None, Field(Nullable(TIME), "The item is not leased before this time.")] = None
    requirements: Requirements = None
    target_node: Annotated[str | None, Field(Nullable(NODE_ID), "Only this node may run the item.")] = None
    excluded_nodes: Annotated[Sequence[str], Field(AT_RUN_TIME, "These nodes may not run the item.")] = ()
    avoided_nodes: Annotated[
        Sequence[str],
        Field(
            Nullable(Array(NODE_ID, AVOIDED_NODES_MAX)),
            "These nodes get the item only if no other one takes it. It waits for busy ones as a retry does.",
        ),
    ] = ()
    rerun_of: Annotated[
        RerunOf | None,
        Field(
            Nullable(RerunOf.schema()),
            "The finished item of the same work type and group that this one replaces.",
            refers=True,
        ),
    ] = None
    workdir_git: Annotated[
        GitCommit | None, Field(Nullable(GIT), "The `commit` of the item's code, and whether it `has_changes`.")
    ] = None
    unique_key: Annotated[str | None, Field(Nullable(NAME), "At most one unfinished item can have this key.")] = None
    group: Annotated[
        str | None, Field(Nullable(NAME), "A name by which items can be listed and cancelled together.")
    ] = None
    gang: Annotated[
        Gang | None, Field(Nullable(Gang.schema()), "Run the item on several workers at once, all or none.")
    ] = None
    game_dataset: Annotated[
        GameDataset | None,
        Field(
            Nullable(GameDataset.schema()),
            "The dataset that the item uses and adds to. A training's window is fixed when the item is added.",
            refers=True,
        ),
    ] = None
    strict: Annotated[
        bool,
        Field(
            Nullable(Boolean()), "Reject the item instead of warning, for example if no node could run it.", refers=True
        ),
    ] = False

    @property
    def given_config(self) -> Json:
        return self.config if isinstance(self.config, dict) else {}


class NewWorkItems(Request):
    items: Annotated[Sequence[Json], Field(AT_RUN_TIME)]


class AddQuery(Request):
    local: Annotated[
        bool,
        Field(
            Boolean(),
            "Store the request on this node if there is no quorum. Requires an idempotency key or a work_id.",
            refers=True,
        ),
    ] = False


class OfflineAddsQuery(Paging):
    cursor: Annotated[str | None, Field(String(16, 1, r"^[0-9]+$", "a cursor"), CURSOR_DOC, refers=True)] = None


class RefusedOfflineAdd(Request):
    node_id: Annotated[str, Field(NODE_ID, "The node that stored the request while it had no quorum.")]
    verb: Annotated[str, Field(ID)]
    key: Annotated[str, Field(NAME)]
    code: Annotated[str, Field(ID)]
    detail: Annotated[str, Field(String(DETAIL_CHARS_MAX))]


class ItemSelection(Request):
    ONE_OF = ("work_id", "group")

    work_id: Annotated[str | None, Field(ID, "One item.")] = None
    group: Annotated[str | None, Field(NAME, "All items of this group.")] = None


class NewPriority(ItemSelection, kw_only=True):
    priority: Annotated[int, Field(PRIORITY, "Higher runs first.")]


class ItemQuery(Request):
    wait_s: Annotated[
        float, Field(Number(0, WAIT_S_MAX), "Wait up to this many seconds for the item to become final.", refers=True)
    ] = 0


StateFilter = Annotated[ItemState | None, Field(Choice(get_args(ItemState)))]
TypeFilter = Annotated[str | None, Field(ID)]
GroupFilter = Annotated[str | None, Field(NAME)]
NodeFilter = Annotated[str | None, Field(NODE_ID, "The node that holds the item's lease, or held it last.")]


class ItemFilters(Request):
    state: StateFilter = None
    work_type: TypeFilter = None
    group: GroupFilter = None
    node_id: NodeFilter = None


class HistoryQuery(ItemFilters):
    limit: PageSize = PAGE_DEFAULT
    cursor: Cursor = None


class ItemsQuery(ItemFilters):
    prefix: Annotated[str | None, Field(ID, "A prefix of the item's id.")] = None
    grouped: Annotated[
        bool | None, Field(Boolean(), "true: only items with a group; false: only those without one.")
    ] = None
    arrays: Annotated[
        bool | None, Field(Boolean(), "true: only the items of job arrays; false: only the others. See `/work/groups`.")
    ] = None
    limit: PageSize = PAGE_DEFAULT
    cursor: Cursor = None
