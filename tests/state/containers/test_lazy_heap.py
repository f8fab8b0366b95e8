"""The heap agrees with a sorted dictionary."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from ringraft.state.containers.lazy_heap import SLACK, LazyHeap

steps = st.lists(st.tuples(st.sampled_from(["put", "put", "drop"]), st.integers(0, 20), st.integers(1, 9)), max_size=80)


@given(steps)
def test_it_agrees_with_a_sorted_dictionary(drawn: list[tuple[str, int, int]]) -> None:
    heap = LazyHeap()
    plain: dict[int, tuple[int, int]] = {}
    for verb, key, due in drawn:
        if verb == "put":
            heap.put(key, (due, key))
            plain[key] = due, key
        else:
            heap.drop(key)
            plain.pop(key, None)
        assert len(heap) == len(plain)
        assert heap.top() == min(plain.values(), default=None)
        assert list(heap.walk()) == sorted(plain.values())


def test_shards_are_even_and_stale_entries_are_bounded() -> None:
    heap = LazyHeap()
    for due in (3, 2, 1):
        for number in range(6400):
            name = f"w{number:x}-{number % 1000:x}"
            heap.put(name, (due, name))
    *shards, array = heap.containers()
    assert max(map(len, shards)) < 200
    assert len(array) <= 2 * len(heap) + SLACK
