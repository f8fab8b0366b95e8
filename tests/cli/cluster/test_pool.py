"""``ringraft pool`` against a real voter and a stand-in for Vast.ai whose machines run nothing."""

from __future__ import annotations

import json
import re
from contextlib import closing

import pytest

from chaos.providers.server import stand_in
from tests.node.enrolment.kit import JoinCluster
from tests.waiting import eventually

POOL = "name: cheap\nprovider: vast\ngpu: RTX 4090\nmachines_max: 2\nprice_max_per_hour: {}\nbudget: 5\nimage: python\n"


def test_an_item_brings_a_machine_and_removing_the_pool_gives_it_back(tmp_path):
    path = tmp_path / "pool.yaml"
    (tmp_path / "cluster").mkdir()
    with (
        stand_in("vast", tmp_path / "provider", boots=False) as provider,
        closing(JoinCluster(tmp_path / "cluster", *provider.flags)) as cluster,
    ):
        cluster.start()
        path.write_text(POOL.format("cheap"))
        assert "write dollars as a plain number" in cluster.cli("pool", "add", path, code=2).stderr
        path.write_text(POOL.format(0.01))
        assert "the cheapest costs $0.3" in cluster.cli("pool", "offers", path, code=1).stderr
        path.write_text(POOL.format(0.45).replace("4090", "4900"))
        assert cluster.cli("pool", "offers", path, code=1).stderr.startswith(
            "ringraft: on voter n1: Vast.ai has no GPU"
        )
        path.write_text(POOL.format(0.45))
        assert json.loads(cluster.cli("pool", "add", path, "--json").stdout)["warnings"] == []

        cluster.add("n1", work_type="sync")
        eventually(lambda: [one["state"] for one in cluster.get("n1", "/pools/cheap").ok()["machines"]] == ["booting"])
        [rental] = provider.market.history
        shown = cluster.cli("pool", "show", "cheap").stdout
        assert "it waits for 1 starting machine" in shown and str(rental.id) in shown
        assert "1 of 2" in cluster.cli("pool", "list").stdout
        assert re.search(
            r"^cheap +active +1 +\$0\.3\d* +\$[\d.]+ +\$5\.00$", cluster.cli("status").stdout, re.MULTILINE
        )
        assert "pool cheap waits for 1 starting machine" in str(cluster.get("n1", "/problems").ok())

        assert "is removed; it has spent about $0." in cluster.cli("pool", "remove", "cheap", "--wait").stderr
        assert not provider.market.rentals and len(provider.market.history) == 1
        key = provider.market.key.encode()
        assert not [one for one in (tmp_path / "cluster").rglob("*") if one.is_file() and key in one.read_bytes()]


@pytest.mark.long
def test_a_trial_whose_machine_does_not_join_says_so_and_gives_it_back(tmp_path):
    path = tmp_path / "pool.yaml"
    (tmp_path / "cluster").mkdir()
    with (
        stand_in("vast", tmp_path / "provider", boots=False) as provider,
        closing(JoinCluster(tmp_path / "cluster", *provider.flags)) as cluster,
    ):
        cluster.start()
        path.write_text(POOL.format(0.01))
        assert "allow_code" in cluster.cli("pool", "try", path, "--game", tmp_path, code=2).stderr
        assert "failed at offer" in cluster.cli("pool", "try", path, code=1).stdout
        without_python = re.sub("image: .*", "image: ubuntu", POOL.format(0.45))
        path.write_text(without_python + "boot_timeout_s: 1\navoid_hosts: [136]\n")
        assert "has no Python" in cluster.cli("pool", "try", path, code=1).stderr and not provider.market.history
        tried = cluster.cli("pool", "try", path, "--any-image", "--json", code=1)
        assert tried.stderr.index("has no Python") < tried.stderr.index("renting one machine")
        report = json.loads(tried.stdout)
        *_, failed, last = report["steps"]
        assert "boot_timeout_s" in failed["detail"] and (last["name"], last["state"]) == ("give back", "ok")
        assert not provider.market.rentals and [one.host for one in provider.market.history] == [137]
        assert report["spend"] > 0 and cluster.get("n1", "/pools").ok()["items"] == []
