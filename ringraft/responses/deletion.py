"""Responses about the space that runs take, and about their deletion."""

from typing import Literal, TypedDict

from ringraft.responses.parts import Time
from ringraft.responses.ratings import Cost


class Space(TypedDict):
    """One copy of each stored file."""

    files: int
    bytes: int
    disk_bytes: int
    """What they take on a disk, in whole blocks and with their names."""
    games_bytes: int
    models_bytes: int
    states_bytes: int
    records_bytes: int


class OwnSpace(Space):
    shared_bytes: int
    """The part that something else refers to, or that came from elsewhere."""
    freed_bytes: int
    """The rest, which deleting only this run or group frees."""
    freed_disk_bytes: int


class RunSpace(OwnSpace):
    run: str


class GroupSpace(OwnSpace):
    """The outputs and inputs of items that belong to no run."""

    group: str | None
    """Null for all items without a group."""


class DeletedRuns(Cost):
    """All runs that were deleted, and what they had cost."""

    names: int
    deleting: list[str]
    """Those whose records are still being removed."""
    waiting_bytes: int
    """Their files that were still stored when the leader last looked."""


class DataUsage(TypedDict):
    items: list[RunSpace]
    groups: list[GroupSpace]
    """The 200 largest."""
    unused: Space
    """The files of no run, job or upload that nobody has used for an hour."""
    advice: list[str]
    """The commands that free the most of what is not in use. Empty while an earlier deletion is freeing space."""
    counted_at: Time | None
    """Null until the first count has ended."""
    is_counting: bool
    """Whether a newer count is under way."""
    deleted: DeletedRuns
    warnings: list[str]


class DeletedRun(Cost):
    run: str
    generations: int
    games: int
    loops: int
    submitters: list[str]
    """Who has started its loops."""
    cancelled: int
    """The unfinished items that its ended loops have left."""


class DeletedSubmission(TypedDict):
    """One submitter's items that lose their files."""

    output: str
    """Its entry of `outputs`."""
    submitter: str
    items: int
    first_created_at: Time
    last_created_at: Time


class Kept(TypedDict):
    owner: str
    """A run, `pins`, `uploads`, a group, a game's code, a folder of the store, or `now` for what is left unused."""
    bytes: int
    why: str


class RunsDeleted(TypedDict):
    status: Literal["counting", "planned", "deleting", "deleted"]
    """`counting` has changed nothing, and `planned` ends a dry run. The leader finishes what is `deleting`."""
    game: str | None
    runs: list[DeletedRun]
    outputs: list[str]
    """The groups and items whose files go, such as `the group sweep1` or `admin:ada in the group sweep1`."""
    submissions: list[DeletedSubmission]
    already_deleted: list[str]
    freed: Space
    kept_bytes: int
    kept: list[Kept]
    freed_at: Time | None
    """By this time the files leave the voters' disks, or else the object store."""
    warnings: list[str]
