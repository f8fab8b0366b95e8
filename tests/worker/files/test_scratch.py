"""The quick removal of a small run directory."""

from ringraft.worker.files.scratch import SMALL_ENTRIES_MAX, remove_if_small


def test_a_small_tree_is_removed_without_following_links(tmp_path):
    (tmp_path / "run" / "work" / "src").mkdir(parents=True)
    (tmp_path / "kept").mkdir()
    for path in (tmp_path / "kept" / "data", tmp_path / "run" / "work" / "src" / "main.py"):
        path.touch()
    (tmp_path / "run" / "work" / "link").symlink_to(tmp_path / "kept")
    assert remove_if_small(tmp_path / "run") and remove_if_small(tmp_path / "run")
    assert [path.name for path in tmp_path.rglob("*")] == ["kept", "data"]


def test_a_large_or_deep_tree_is_left_for_a_thread(tmp_path):
    tmp_path.joinpath("deep", *"d" * (SMALL_ENTRIES_MAX + 2)).mkdir(parents=True)
    (tmp_path / "large" / "work").mkdir(parents=True)
    for number in range(SMALL_ENTRIES_MAX + 1):
        (tmp_path / "large" / "work" / str(number)).touch()
    assert not remove_if_small(tmp_path / "deep") and not remove_if_small(tmp_path / "large")
