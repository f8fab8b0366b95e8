"""The example with several boards and players, on real processes and through a killed leader."""

from argparse import Namespace

import pytest

from bench import variants
from tests.breadth import by_tier
from tests.games.test_examples import need_module


@pytest.mark.parametrize(
    ("players", "shares", "elo"), [(2, [1, 1, 1, 0], 191), (4, [0.5, 0.5, 0, 0], 0), (3, [1, 0], 120)]
)
def test_shares_of_first_places_become_elo(players, shares, elo):
    assert variants.estimate_elo(10_000 * shares, players).elo == pytest.approx(elo, abs=1)


@pytest.mark.process
@pytest.mark.timeout(1200)
async def test_each_variant_learns_and_its_gain_agrees_with_matches_played_outside(tmp_path):
    need_module("numpy")
    options = by_tier(
        Namespace(game="discs.hex7_4p", generations=3, games=600, seed=1),
        long=Namespace(game="discs", generations=6, games=2400, seed=1),
    )
    comparisons = await variants.measure(tmp_path, options)
    assert len({row.variant for row in comparisons}) == by_tier(1, long=6)
    from_the_start = [row for row in comparisons if row.pair.split()[-1] in ("1", variants.ANCHOR)]
    assert [row for row in from_the_start if row.outside.elo < row.outside.error] == []
    assert len(comparisons) >= by_tier(2, long=12) and [row for row in comparisons if abs(row.z) > 4] == []
