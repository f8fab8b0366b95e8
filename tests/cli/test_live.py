"""Commands against a real voter and a real worker."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.cli.kit import Command, start_process, stop_process


def test_followed_output_has_each_line_once_beyond_the_stored_size(live_cluster, tmp_path: Path) -> None:
    work_id = live_cluster.add(work_type="t-verbose", config={"seen": str(tmp_path)})
    follower = start_process(tmp_path, "work", "logs", "-f", work_id, "--addr", live_cluster.nodes["n1"].url)
    try:
        for number in range(30_000):
            assert follower.stdout.readline() == f"{number} {'x' * 40}\n"
            if number % 10_000 == 9_999:
                (tmp_path / str(number)).touch()
        assert (follower.stdout.read(), follower.wait()) == ("", 0)
        assert (tmp_path / "started.log").read_text() == ""
    finally:
        stop_process(follower)


@pytest.mark.parametrize(("text", "expected"), [("node: {port: 9000}", 0), ("node: {prot: 9000}", 1), (None, 255)])
def test_config_validate_exits_0_1_or_255(run_at: Command, tmp_path: Path, text: str | None, expected: int) -> None:
    path = tmp_path / "my.yaml"
    if text is not None:
        path.write_text(text)
    code, out, err = run_at("127.0.0.1:1", "config", "validate", str(path))
    assert (code, out) == (expected, "")
    assert ("node.prot" in err) == (expected == 1)


def test_the_cluster_accepts_the_scheduling_options_of_add(live: Command) -> None:
    work_id = live(
        "work", "add", "t-never", "--not-before", "+1h", "--exclude-node", "w9", "--gang", "2", "--gang-timeout-s", "5",
        "--gpu", "H100", "--gpus", "2", "--cpus", "2", "--memory-gb", "1", "--label", "a=b", "--priority", "0",
    )[1].strip()  # fmt: skip
    item = json.loads(live("work", "show", work_id, "--json")[1])
    assert (item["priority"], item["gang"]["size"], item["excluded_nodes"]) == (0, 2, ["w9"])
    assert item["requirements"]["gpu"]["count"] == 2
    assert live("work", "add", "t-never", "--gpu", "H100", "--strict")[0] == 1, "no registered node could run it"
    assert live("work", "cancel", work_id)[0] == 0


def test_status_shows_the_newest_events_when_there_are_more_than_a_page(live: Command) -> None:
    assert live("work", "add", "t-nobody", "--count", "150")[0] == 0
    assert live("work", "add", "t-nobody", "--id", "the-last")[0] == 0
    assert "work_id=the-last" in live("status")[1]


def test_an_error_that_ends_with_a_question_gets_no_full_stop(live: Command) -> None:
    assert live("loop", "start", "board_type=hex5", "generatons=2")[2].endswith("did you mean 'generations'?\n")


def test_a_model_that_was_never_uploaded_gets_a_warning(live: Command, tmp_path: Path) -> None:
    (tmp_path / "model.pt").write_bytes(b"weights")
    stored, missing = live("data", "put", str(tmp_path / "model.pt"))[1].strip(), "ab" * 32
    players = (f"candidate={stored}", f"opponent={missing}@8")
    for words in (
        ("work", "add", "evaluation", *players, "--not-before", "+1d"),
        ("tournament", "start", f'agents=["{stored}", "{missing}"]', 'requirements={"labels": {"on": "no node"}}'),
    ):
        code, _, stderr = live(*words, "board_type=hex5")
        assert code == 0 and f"no running node has the model {missing};" in stderr and stored not in stderr
