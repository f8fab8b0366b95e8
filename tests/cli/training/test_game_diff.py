"""The difference between two versions of a game."""

from ringraft.cli.training.game_diff import differences


def test_text_gets_a_diff_and_other_changes_are_named(tmp_path):
    versions = {
        "1": {"same": b"a", "gone": b"a", "run": b"a", "net": b"\0a", "train.py": b"a\nlr = 1\n"},
        "2": {"same": b"a", ".new": b"b", "run": b"a", "net": b"\0b", "train.py": b"a\nlr = 9\n"},
    }
    for version, files in versions.items():
        (tmp_path / version).mkdir()
        for name, content in files.items():
            (tmp_path / version / name).write_bytes(content)
    (tmp_path / "2/run").chmod(0o755)
    (tmp_path / "1/link").symlink_to("same")
    (tmp_path / "2/link").symlink_to("run")
    found = {
        file["name"]: (file["change"].split()[-1], file["lines"][3:])
        for file in differences(tmp_path / "1", tmp_path / "2")
    }
    assert found == {
        ".new": ("added", ["+b"]),
        "gone": ("removed", ["-a"]),
        "link": ("changed", ["-a link to same", "+a link to run"]),
        "net": ("changed", []),
        "run": ("-rwxr-xr-x", []),
        "train.py": ("changed", [" a", "-lr = 1", "+lr = 9"]),
    }
