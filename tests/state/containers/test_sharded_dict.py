"""A dictionary in parts says what a dictionary says."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from ringraft.state.containers.sharded_dict import PARTS, ShardedDict

steps = st.lists(st.tuples(st.sampled_from(["swap", "pop"]), st.integers(0, 200), st.integers(1, 9)), max_size=80)


@given(steps)
def test_it_says_what_a_dictionary_says(drawn: list[tuple[str, int, int]]) -> None:
    spread: ShardedDict[int, int] = ShardedDict()
    plain: dict[int, int] = {}
    for verb, key, value in drawn:
        if verb == "swap":
            assert spread.swap(key, value) == plain.get(key)
            plain[key] = value
        else:
            assert spread.pop(key) == plain.pop(key, None)
        assert len(spread) == len(plain)
        assert spread.get(key) == plain.get(key)
        assert (key in spread) == (key in plain)
    assert sorted(spread.items()) == sorted(plain.items())
    assert sorted(spread) == sorted(plain)
    assert sorted(spread.values()) == sorted(plain.values())
    other: ShardedDict[int, int] = ShardedDict()
    for key, value in reversed(plain.items()):
        other.swap(key, value)
    assert spread == other
    assert not plain or spread != ShardedDict()


def test_no_part_holds_more_than_its_share() -> None:
    spread: ShardedDict[str, int] = ShardedDict()
    for number in range(64_000):
        spread.swap(f"w{number:x}-{number % 1000:x}", number)
    assert len(spread.containers()) == PARTS
    assert max(len(part) for part in spread.containers()) < 1300
