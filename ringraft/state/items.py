"""The table of work items, indexed by id and by age."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from ringraft.state.containers.ordered_index import OrderedIndex
from ringraft.state.containers.sharded_dict import ShardedDict
from ringraft.state.records import Item


class Items(Mapping[str, Item]):
    """Items by lower-case id, iterated oldest first. Only ``machine`` and ``snapshot`` change them."""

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
        return self._by_id.get(name)

    def __iter__(self) -> Iterator[str]:
        return (name for _, name in self._ages)

    def after(self, seq: int) -> Iterator[Item]:
        """The items with a greater ``seq``, oldest first."""
        return map(self._by_id.__getitem__, self._ages.after(seq))

    @property
    def newest_seq(self) -> int:
        """The ``seq`` of the newest item; -1 if there is none."""
        last = self._ages.last()
        return -1 if last is None else last

    def put(self, item: Item) -> None:
        """Insert an item, or replace its previous version."""
        if self._by_id.swap(item.spec.id, item) is None:
            self._ages.put(item.spec.seq, item.spec.id)

    def drop(self, item: Item) -> None:
        """Remove an item, which must exist."""
        self._by_id.pop(item.spec.id)
        self._ages.remove(item.spec.seq)

    def containers(self) -> list[dict[str, Item] | list[str]]:
        """The underlying containers, for ``Tables.dismantle``."""
        return [*self._by_id.containers(), *self._ages.containers()]
