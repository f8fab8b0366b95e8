"""What ``node ban`` prints."""

import pytest

from ringraft.cli.cluster.distrust import _distrusted


@pytest.mark.parametrize(("released", "said"), [(1, "1 running item was"), (2, "2 running items were")])
def test_the_verb_agrees_with_the_number_of_items(released, said):
    done = {"node_id": "w7", "dry_run": False, "since": None, "released": released, "cancelled": 0}
    done |= {"datasets": [], "models": [], "rated": {"results": 0, "games": 0}, "machine": None, "join_token": None}
    assert _distrusted(done)[1].startswith(f"{said} taken back")
