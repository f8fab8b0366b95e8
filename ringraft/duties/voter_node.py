"""The parts of a node that every voter's background work uses."""

from __future__ import annotations

from typing import Any, Protocol

from ringraft.base.clock import Clock
from ringraft.data.files import Files
from ringraft.data.objects.service import ObjectStore
from ringraft.data.transfer import Transfers
from ringraft.settings.tree import Settings
from ringraft.training.history.results import Results


class VoterNode(Protocol):
    """``replica`` and ``archive`` can be replaced, so look them up on each use."""

    @property
    def settings(self) -> Settings: ...

    @property
    def replica(self) -> Any: ...

    @property
    def archive(self) -> Any: ...

    @property
    def results(self) -> Results | None:
        """The log of game results; None unless this node is a voter."""
        ...

    @property
    def objects(self) -> ObjectStore | None:
        """The object store; None unless this node is a voter with ``data.store``."""
        ...

    @property
    def files(self) -> Files:
        """This node's content store."""

    @property
    def transfers(self) -> Transfers:
        """Transfers files between this node and others."""
        ...

    @property
    def clock(self) -> Clock: ...
