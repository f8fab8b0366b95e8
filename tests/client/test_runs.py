"""The arguments of ``Queue.run`` are checked before anything is sent."""

import pytest

from ringraft.client import SyncQueue
from ringraft.client.runs import Submission
from tests.wording import Naming


def submission(command=("prog",), workdir=None, inputs=(), array=None, each=None):
    return Submission.of(command, workdir, None, inputs, {}, (), array, each)


@pytest.mark.parametrize(
    ("array", "indexes"), [("1-3", [1, 2, 3]), ("0-25:10", [0, 10, 20]), ("7, 1-2,7", [7, 1, 2]), (range(2), [0, 1])]
)
def test_an_array_has_the_indexes_of_its_ranges(array, indexes):
    assert [config["index"] for config in submission(array=array).configs] == indexes


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ({"command": []}, "name the command"),
        ({"command": "ls -l"}, "are lists"),
        ({"command": ["ls -l"]}, "sh -c"),
        ({"command": ["a", "\0"]}, "NUL"),
        ({"command": ["a", "\udcff"]}, "not valid UTF-8"),
        ({"array": "5-1"}, "not a range"),
        ({"array": "1-99999999999999"}, "1 to 10000 items"),
        ({"array": []}, "1 to"),
        ({"array": "1", "each": [{}]}, "cannot be used together"),
        ({"each": "/no/such"}, "cannot be read"),
        ({"command": ["a", "{x}"], "each": [{"x": 1}, {"y": 1}]}, "line 2 has no 'x'"),
        ({"each": [{"x": 1}, {"x": "y" * 40_000, "z": "y" * 40_000}]}, "line 2: .* the limit is 65536"),
        ({"env": {"A B": "1"}}, "env: 'A B' is not a variable name"),
        ({"env": {"RINGRAFT_TOKEN": "1"}}, "RINGRAFT_"),
        ({"env": {"K": "1"}, "secrets": ["K"]}, "both a variable and a secret"),
        ({"command": ["CUDA_VISIBLE_DEVICES=0", "prog"]}, "--gpus"),
        ({"command": ["A=1", "SEED=3"]}, "name the command to run after SEED"),
        ({"command": ["SEED=3 python train.py"]}, "unquoted"),
        ({"workdir": "/no/such"}, "not a directory"),
        ({"inputs": ["/dev/null"]}, "is not a file or a directory"),
        ({"setup_files": ["uv.lock"]}, "needs --setup and --workdir"),
        ({"inputs": ["/no/such"]}, "not a file"),
        ({"cpus": float("nan")}, "cpus is nan"),
        ({"work_id": "x" * 63, "array": "10"}, "--id"),
    ],
)
def test_a_wrong_argument_is_refused_without_a_request(options, cause):
    with SyncQueue(["127.0.0.1:1"]) as queue, pytest.raises(ValueError, match=cause):
        queue.run(**{"command": ["prog"]} | options)


def test_assignments_before_the_program_are_variables_as_in_a_shell():
    command = ["SEED=3", "FLAGS=-a b=c", "CUDA_VISIBLE_DEVICES=", "python", "lr=0.1"]
    [config] = Submission.of(command, None, None, (), {"SEED": 1, "A": 2}, (), None, None).configs
    assert config["command"] == ["python", "lr=0.1"]
    assert config["env"] == {"SEED": "3", "A": "2", "FLAGS": "-a b=c", "CUDA_VISIBLE_DEVICES": ""}


def test_two_inputs_of_one_name_are_refused(tmp_path):
    for name in "ab":
        (tmp_path / name).mkdir()
        (tmp_path / name / "net.pt").touch()
    with pytest.raises(ValueError, match="have the same name"):
        submission(inputs=[tmp_path / "a/net.pt", tmp_path / "b/net.pt"])


def test_likely_mistakes_get_warnings(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "train.py").touch()
    assert "use --workdir or --input" in submission(["python3", "train.py"]).warnings[0]
    assert submission(["python3", "train.py", "{}", "x" * 5000], workdir=".").warnings == []
    assert submission(["python3", "./train.py"], inputs=["train.py"]).warnings == []
    misspelt, unused = submission(["prog", "{lr}"], each=[{"LR": 1}]).warnings
    assert "did you mean {LR}?" in misspelt and "uses none of the columns" in unused


@pytest.mark.parametrize("name", ["array", "each"])
def test_an_empty_array_is_reported_as_empty(name):
    with pytest.raises(ValueError, match=f"^{name} is empty"):
        submission(**{name: []})


def test_a_name_in_braces_that_is_no_column_gets_a_warning_with_the_columns():
    rows = [{"lr": 1, "wd": 0}]
    assert submission(["prog", "{lr}", "{decay}"], each=rows).warnings == [Naming("{decay}", "{lr}, {wd}")]
    literal = ['{"a": 1}', "{a,b}", "x{3}", "${HOME}", "{print $1}", "{}"]
    assert submission(["prog", "{lr}", "{out}", "{index}", *literal], each=rows).warnings == []
    assert submission(["awk", "{print}"]).warnings == []


def test_a_script_that_is_not_sent_gets_a_warning_from_any_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "code").mkdir()
    (tmp_path / "code/fit.py").touch()
    assert submission(["python3", "-u", "fit.py"]).warnings == [Naming("fit.py", "--workdir")]
    assert submission(["./fit"]).warnings == [Naming("./fit", "--workdir")]
    assert submission(["python3", "code/fit.py"]).warnings == [Naming("code/fit.py", "--workdir")]
    assert submission(["python3", "fit.py"], workdir=".").warnings == [Naming("fit.py", "lacks")]
    assert submission(["python3", "fit.py", "new.py"], workdir="code").warnings == []
    assert submission(["python3", "fit.py"], inputs=["code/fit.py"]).warnings == []
    assert submission(["python3", "/opt/fit.py", "{out}/a.py"]).warnings == []
    assert Submission.of(["python3", "a/fit.py"], None, "git clone a", (), {}, (), None, None).warnings == []
