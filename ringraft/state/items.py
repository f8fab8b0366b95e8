"""The work items: by id, and by age."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from ringraft.state.containers.ordered_index import OrderedIndex
from ringraft.state.containers.sharded_dict import ShardedDict
from ringraft.state.records import Item


class Items(Mapping[str, Item]):
    """Items by lower-case id; whoever walks them has the oldest first. Only ``machine`` changes them."""

    __slots__ = ("_ages", "_by_id")

    def __init__(self) -> None:
        self._by_id: ShardedDict[str, Item] = ShardedDict()
        self._ages: OrderedIndex[str] = OrderedIndex()
        """Ids by ``seq``."""

    def __len__(self) -> int:
        return len(self._ages)

    def __getitem__(self, name: str) -> Item:
        return self._by_id[name]

    def __contains__(self, name: object) -> bool:
        return self._by_id.get(name) is not None  # type: ignore[arg-type]

    def get(self, name: str, default: None = None) -> Item | None:  # type: ignore[override]
        """The item, or None."""
        return self._by_id.get(name)

    def __iter__(self) -> Iterator[str]:
        return (name for _, name in self._ages)

    def after(self, seq: int) -> Iterator[Item]:
        """The items that are younger than ``seq``, oldest first."""
        return map(self._by_id.__getitem__, self._ages.after(seq))

    @property
    def newest_seq(self) -> int:
        """The age of the youngest; -1 when there is none."""
        last = self._ages.last()
        return -1 if last is None else last

    def put(self, item: Item) -> None:
        """Keep a new item, or another version of one that is there."""
        if self._by_id.swap(item.spec.id, item) is None:
            self._ages.put(item.spec.seq, item.spec.id)

    def drop(self, item: Item) -> None:
        """Let go of one that is there."""
        self._by_id.pop(item.spec.id)
        self._ages.remove(item.spec.seq)

    def holders(self) -> list[dict[str, Item] | list[str]]:
        """What keeps them, for whoever takes the state apart."""
        return [*self._by_id.holders(), *self._ages.holders()]
