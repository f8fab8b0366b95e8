"""``OrderedIndex`` agrees with a sorted list, however its blocks were split."""

from __future__ import annotations

from unittest.mock import patch

from hypothesis import given
from hypothesis import strategies as st

from ringraft.state.containers import ordered_index
from ringraft.state.containers.ordered_index import OrderedIndex

numbers = st.integers(-(100 << 56), (1 << 56) - 1) | st.integers(0, 60)
steps = st.lists(st.tuples(st.sampled_from(["put", "put", "remove"]), numbers), max_size=120)


@given(steps, numbers)
def test_it_agrees_with_a_sorted_list(drawn: list[tuple[str, int]], at: int) -> None:
    index: OrderedIndex[str] = OrderedIndex()
    plain: dict[int, str] = {}
    with patch.object(ordered_index, "BLOCK_MAX", 4):
        for verb, number in drawn:
            if verb == "put" and number not in plain:
                index.put(number, f"r{number}")
                plain[number] = f"r{number}"
            elif number in plain:
                index.remove(number)
                del plain[number]
            pairs = sorted(plain.items())
            assert (len(index), bool(index)) == (len(pairs), bool(pairs))
            assert index.top() == (pairs[0] if pairs else None)
            assert index.last() == (pairs[-1][0] if pairs else None)
    assert list(index) == pairs if drawn else not list(index)
    for place in (at, *plain):
        assert list(index.after(place)) == [plain[one] for one in sorted(plain) if one > place]
        assert index.up_to(place) == next((plain[one] for one in sorted(plain, reverse=True) if one <= place), None)


def test_indexes_with_the_same_references_are_equal() -> None:
    with patch.object(ordered_index, "BLOCK_MAX", 4):
        one, other = OrderedIndex[str](), OrderedIndex[str]()
        for number in range(40):
            one.put(number, str(number))
            other.put(39 - number, str(39 - number))
        assert one == other
        other.remove(7)
        assert one != other


def test_no_block_grows_beyond_its_bound() -> None:
    index: OrderedIndex[int] = OrderedIndex()
    for number in (*range(0, 4000, 2), *range(3999, 0, -2)):
        index.put(number, number)
    blocks = index.containers()
    assert sum(map(len, blocks)) == 4000
    assert max(map(len, blocks)) <= ordered_index.BLOCK_MAX
    assert not index and not list(index), "containers() empties the index"
