"""``ringraft data`` against a fake node."""

from __future__ import annotations

import pytest

from ringraft.cli.main import _run, ringraft
from ringraft.cli.support.sizes import size
from tests.cli.fake_node import FakeNode

NAME = "ab" * 32
PLAN = {
    "copies": [{"sha256": NAME, "size_bytes": 2048, "from": "n1", "to": "n2"}], "copies_count": 1, "copies_bytes": 2048,
    "removals": [{"sha256": NAME, "size_bytes": 9, "at": "n3", "why": "expired"}], "removals_count": 1,
    "removals_bytes": 9, "lacking": 3, "waiting": 2,
}  # fmt: skip
STATUS = {
    "files": 4, "lacking": 1, "copies": 3, "coming": 0, "store": None, "problems": [],
    "nodes": [
        {"node_id": "n1", "files": 4, "size_bytes": 5 << 20, "room_bytes": 0, "told_s": 2.0, "is_up": True,
         "is_short": True},
        {"node_id": "w1", "files": 1, "size_bytes": 9, "room_bytes": 5 << 30, "told_s": 300, "is_up": False,
         "is_short": False},
    ],
}  # fmt: skip


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> FakeNode:
    made = FakeNode()
    monkeypatch.setenv("NO_COLOR", "1")
    return made


def test_data_list_where_pin_plan_and_status(
    node: FakeNode, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def run(*words: str) -> tuple[int, str]:
        monkeypatch.setattr("sys.argv", ["ringraft", "data", *words])
        code = int(_run(ringraft, "ringraft"))
        printed = capsys.readouterr()
        return code, printed.out + printed.err

    with node:
        monkeypatch.setenv("RINGRAFT_ADDR", node.address)
        node.answers["GET", "/data/catalog"] = (
            200,
            {"items": [{"sha256": NAME, "size_bytes": 5}], "next_cursor": None},
        )
        node.answers["GET", f"/data/where/{NAME}"] = (
            200, {"sha256": NAME, "size_bytes": 5, "nodes": ["n1", "w1"], "is_pinned": True, "is_in_store": False},
        )  # fmt: skip
        node.answers["POST", "/data/pin"] = (200, {"status": "pinned", "sha256": NAME})
        node.answers["GET", "/sync/plan"] = node.answers["POST", "/sync/plan"] = (200, PLAN)
        node.answers["GET", "/sync/status"] = (200, STATUS)
        assert NAME in run("list")[1]
        assert run("where", NAME) == (0, "n1\nw1\n5 B, pinned\n")
        assert run("pin", NAME, "--note", "the best of May") == (0, f"{NAME} is pinned\n")
        assert node.requests[-1][2] == {"sha256": NAME, "note": "the best of May"}
        code, output = run("plan")
        assert (
            code == 0
            and "n1 → n2" in output
            and "expired" in output
            and "3 files have too few copies, 2 of them cannot be copied now" in output
        )
        assert [request[0] for request in node.requests[-1:]] == ["GET"]
        run("plan", "--now")
        assert [request[0] for request in node.requests[-1:]] == ["POST"]
        _, output = run("status")
        assert "low on space" in output and "down" in output and "1 with too few copies" in output


@pytest.mark.parametrize(
    ("count", "output"), [(0, "0 B"), (1023, "1023 B"), (1536, "1.5 KiB"), (1 << 50, "1.02e+03 TiB")]
)
def test_sizes_are_formatted_in_their_largest_unit(count: int, output: str) -> None:
    assert size(count) == output


@pytest.mark.parametrize("store", [None, {"url": "s3://b/p"}])
def test_data_check_groups_items_and_names_a_store_that_is_not_set(run_at, store):
    rows = [
        {"kind": "input", "by": f"an input of item i{n}", "count": 2, "files": [NAME, f"{n:064}"]} for n in range(9)
    ]
    rows.append({"kind": "games", "by": "the window of nim_2p", "count": 30, "files": ["cd" * 32]})
    found = {"state": "done", "checked": 50, "missing": 40, "references": 10, "items": rows, "voters_down": []}
    with FakeNode() as node:
        node.answers["GET", "/data/check"] = (200, found)
        node.answers["GET", "/sync/status"] = (200, STATUS | {"store": store})
        code, out, err = run_at(node.address, "data", "check")
        assert run_at(node.address, "data", "check", "--json")[1].count("an input of item") == 9
    shown = [" ".join(line.split()[:-1]) for line in out.splitlines()[1:]]
    assert (code, shown) == (1, ["an input of each of 9 items 10", "the window of nim_2p 30"])
    assert ("data.store, which is not set" in err) == (store is None)
