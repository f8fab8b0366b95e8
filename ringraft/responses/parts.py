"""The parts that responses of several subjects share."""

from typing import Annotated, Any, Generic, TypedDict, TypeVar

from msgspec import Meta

Json = dict[str, Any]
"""An object whose fields are not fixed, such as an item's config."""
Time = Annotated[str, Meta(extra_json_schema={"format": "date-time"})]
T = TypeVar("T")


class Items(TypedDict, Generic[T]):
    items: list[T]


class Page(TypedDict, Generic[T]):
    items: list[T]
    next_cursor: str | None


class VoterStatus(TypedDict):
    node_id: str
    url: str | None
    role: str
    applied_index: int
    behind: int
    last_contact_s: float | None
    priority: int | None
    alive: bool


class Traffic(TypedDict):
    """The bytes of files that were received and sent."""

    in_bytes: int
    out_bytes: int
    dollars: float | None
    """The cost of those that had a price; null if none had."""


class Digest(TypedDict):
    index: int
    sha256: str


class StoredBackup(TypedDict):
    url: str
    made_at: Time


class Store(TypedDict):
    url: str
    folder: str | None
    fault: str | None
    files: int | None
    size_bytes: int | None
    keeps_versions: bool
    unmoved: int
    last_backup: StoredBackup | None


class SettingChange(TypedDict):
    name: str
    """A field of a loop, or a parameter such as `params.visits`."""
    old: Any
    new: Any
    """Null stands for ringraft's default."""


class VersionChange(TypedDict):
    old: int
    new: int


class RunChange(TypedDict):
    at: Time
    generation: int
    """The first that was trained with it, or that will be."""
    by: str
    loop: str | None
    settings: list[SettingChange]
    version: VersionChange | None
    text: str
    label: str
    """`text` without the settings that cannot affect a model, such as `budget`. It may be empty."""


class GitCommit(TypedDict):
    commit: str
    has_changes: bool
    """Whether the uploaded directory had changed or untracked files."""
