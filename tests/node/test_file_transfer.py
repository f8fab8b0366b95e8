"""The voters with which a worker exchanges files."""

from types import SimpleNamespace

from ringraft.config import load_settings
from ringraft.membership.base import MemberState
from ringraft.node.file_transfer import _sources, _targets

VOTERS = ("n1", "n2", "n3")


def first_choices(pace_s, dead=()):
    """The voters that 40 workers try first for downloads, and for uploads. The leader is n1."""
    voters = {name: SimpleNamespace(state=MemberState.DEAD if name in dead else MemberState.ALIVE) for name in VOTERS}
    network = SimpleNamespace(
        settings=load_settings({}, env={}),
        consensus=None,
        membership=SimpleNamespace(pace_s=pace_s, voters=lambda: voters),
        leader=lambda: SimpleNamespace(node_id="n1"),
        route_to=lambda name: SimpleNamespace(base=f"http://{name}:1", node_id=name),
        voter_addresses=dict,
        given_addresses=tuple,
    )
    downloads, uploads = set(), set()
    for number in range(40):
        network.node_id = f"w{number}"
        assert len(_sources(network)) == len(VOTERS)
        downloads.add(_sources(network)[0].node_id)
        uploads.add(_targets(network, f"{number:064x}")[0].node_id)
    return downloads, uploads


def test_a_small_cluster_downloads_from_the_leader_and_uploads_to_any_voter():
    assert first_choices(0.0) == ({"n1"}, set(VOTERS))


def test_a_large_cluster_spares_the_leader_while_a_follower_lives():
    assert first_choices(5.0) == ({"n2", "n3"}, {"n2", "n3"})
    assert first_choices(5.0, dead=["n2"]) == ({"n3"}, {"n3"})
    assert first_choices(5.0, dead=["n2", "n3"]) == ({"n1"}, {"n1"})
