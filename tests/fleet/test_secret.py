"""Which secret a voter may be given, which file holds it, and which context a deployment saves."""

from pathlib import Path
from types import SimpleNamespace

import click
import pytest

from ringraft.cli.fleet.first_steps import check_context_name, first_steps
from ringraft.cli.fleet.secret_file import ClusterSecret, default_file, secret_for
from ringraft.cli.fleet.shared import HostsRefused
from ringraft.cli.support import contexts
from ringraft.fleet.hosts import Cluster, Host
from ringraft.fleet.remote import Kind
from ringraft.fleet.secret import HALF_WAY, OTHER, compare, objection
from ringraft.settings.tree import NodeEntry
from tests.fleet.fake_hosts import FakeFleet, FakeRemote


def compared(file, loaded, given):
    """What a voter reports. Each letter is a line of a secret file, and ``loaded`` is None if its node is stopped."""
    accepts = [None if loaded is None else line in loaded for line in (given[0], file[0])]
    held = [given.index(line) if line in given else None for line in file]
    return {"held": held, "accepts_given": accepts[0], "accepts_held": accepts[1]}


@pytest.mark.parametrize(
    ("file", "loaded", "given", "expected"),
    [
        ("a", "a", "a", None),
        ("a", "a", "b", OTHER),
        ("a", None, "b", OTHER),
        ("a", "a", "ab", None),
        ("ab", "ab", "ba", None),
        ("ba", "ba", "b", None),
        ("ab", "ab", "a", None),
        ("a", "a", "ba", OTHER),
        ("ab", "ab", "b", OTHER),
        ("ab", "a", "ba", OTHER),
        ("ba", "ab", "b", HALF_WAY),
        ("b", "a", "b", OTHER),
        ("b", "a", "a", None),
    ],
)
def test_a_secret_is_refused_unless_old_and_new_nodes_accept_each_other(file, loaded, given, expected):
    assert objection(len(given), **compared(file, loaded, given), is_loaded=loaded in (None, file)) == expected


@pytest.mark.parametrize(("given", "objecting"), [("a", []), ("b", ["n1", "n2"])])
async def test_a_voter_that_was_restarted_with_a_wrong_secret_is_put_right(tmp_path, monkeypatch, given, objecting):
    """Release 0.2.0 overwrote the files, and one voter has loaded its own since."""
    fleet, loaded = FakeFleet(tmp_path, "n1", "n2", "n3"), {"n1": "a", "n2": "a", "n3": "b"}

    def on_compare_secret(remote, url, secret):
        return compared("b", loaded[remote.name], secret)

    monkeypatch.setattr(FakeRemote, "on_compare_secret", on_compare_secret, raising=False)
    async with fleet.pool() as pool:
        found = await compare(pool, Cluster(fleet.hosts, {}, ()), given)
    assert [one.name for one in found.objections] == objecting


def cluster_at(*numbers):
    return Cluster(tuple(Host(f"n{n}", NodeEntry(host=f"192.0.2.{n}"), True) for n in numbers), {}, ())


def deployed(cluster, name=None):
    shared = SimpleNamespace(cluster=cluster, access=SimpleNamespace(prefix="/opt"))
    return first_steps(shared, default_file(cluster), None, name)


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))


def test_a_second_cluster_gets_a_secret_file_and_a_context_of_its_own(home):
    assert next(iter(deployed(cluster_at(1, 2, 3)).commands)) == "ringraft status"
    first = contexts.read().clusters["fleet"]
    assert next(iter(deployed(cluster_at(7)).commands)) == "ringraft context use fleet-2"
    saved = contexts.read()
    assert (saved.current, saved.clusters["fleet"]) == ("fleet", first)
    assert [Path(one.token_file).name for one in saved.clusters.values()] == ["secret", "secret-2"]
    with pytest.raises(click.UsageError, match="is another cluster"):
        check_context_name("fleet", cluster_at(7))


def test_a_context_follows_its_clusters_voters(home):
    deployed(cluster_at(1, 2, 3), "lab")
    assert deployed(cluster_at(1, 2, 3)).notes == ()
    assert deployed(cluster_at(1, 2, 4)).notes[0].startswith("Updated the context lab")
    assert [one.addr[-14:] for one in contexts.read().clusters.values()] == ["192.0.2.4:8770"]


def test_a_damaged_contexts_file_is_reported_and_kept(home):
    contexts.path().parent.mkdir()
    contexts.path().write_text("[")
    assert "fix or delete it" in deployed(cluster_at(1)).notes[0]
    assert contexts.path().read_text() == "["


async def test_no_secret_is_made_while_the_voters_cannot_be_reached(home, tmp_path):
    """A repair goes on to its next round, and a deployment to the workers that exist."""
    fleet = FakeFleet(tmp_path, "n1", "w1")
    fleet.faults["n1", "connect"] = Kind.TIMEOUT
    shared = SimpleNamespace(cluster=Cluster(fleet.hosts, {}, ()), hosts=fleet.hosts)
    async with fleet.pool() as pool:
        assert await secret_for(shared, pool, None, creates=True) == ClusterSecret()
        fleet.running["w1"], fleet.emptied = None, {"w1"}
        assert await secret_for(shared, pool, None, creates=False) == ClusterSecret()
        with pytest.raises(HostsRefused, match="unknown whether this cluster exists"):
            await secret_for(shared, pool, None, creates=True)
    assert not (tmp_path / "secret").exists()
