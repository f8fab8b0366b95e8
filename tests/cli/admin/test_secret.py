"""``secret set`` stores the right value from what people save, pipe or paste, or it says why it cannot."""

import os
import pty
import subprocess
import sys
from collections import namedtuple

import pytest

from tests.cli.fake_node import FakeNode
from tests.waiting import HANG_S

KEY = "0f3a9c1d77b2e845"
PEM = "-----BEGIN PRIVATE KEY-----\nbWFkZSB1cCBmb3I\nYSB0ZXN0==\n-----END PRIVATE KEY-----"
JSON = '{\n  "type": "account",\n  "key": "made up"\n}'
Done = namedtuple("Done", "exit_code stdout stderr")


@pytest.fixture(scope="module")
def node():
    with FakeNode() as node:
        node.answers["GET", "/secrets"] = 200, {"items": []}
        node.answers["POST", "/secrets/set"] = 200, {"name": "API_KEY", "status": "added", "warnings": []}
        yield node


def stored(node):
    values = [body["secret"] for _, path, body in node.requests if path == "/secrets/set"]
    node.requests.clear()
    return values


@pytest.fixture
def set_from(node, run_at, tmp_path):
    def call(content, *flags):
        (tmp_path / "key").write_bytes(content if isinstance(content, bytes) else content.encode())
        return Done(*run_at(node.address, "secret", "set", "API_KEY", "--from-file", str(tmp_path / "key"), *flags))

    return call


@pytest.mark.parametrize(
    "text",
    [
        f'"{KEY}"\n',
        f"\u201c{KEY}\u201d",
        f"API_KEY = {KEY}\n",
        f"API_KEY: '{KEY}'\n",
        f"# from the settings page\n\n{KEY}\n",
        f"{KEY}  # of alice\n",
        f'\ufeff# keys\r\nDEBUG=1\r\nEMPTY=\r\nexport API_KEY="{KEY}" # new\r\n#API_KEY=old\r\n',
    ],
)
def test_the_value_is_taken_from_among_comments_quotes_and_variables(node, set_from, text):
    done = set_from(text)
    assert stored(node) == [KEY]
    assert "--verbatim" in done.stderr and KEY not in done.stdout + done.stderr


@pytest.mark.parametrize(
    ("text", "value"),
    [
        (f"# deploy key\n{PEM}\n", PEM),
        (f'"{PEM}"', PEM),
        (PEM.replace("\n", "\r\n"), PEM),
        (PEM.replace("\n", " \r"), PEM),
        (f"// ours\n{JSON}", JSON),
    ],
)
def test_a_key_of_several_lines_is_stored_whole(node, set_from, text, value):
    set_from(text)
    assert stored(node) == [value]


@pytest.mark.parametrize(
    "value",
    [
        "#pass'word",
        "bWFkZSB1cA==",
        "MADE_UP=",
        "correct horse #1",
        "host=db password=x",
        "api-key=abc",
        "https://alice:pw@pypi.example/simple?key=a#b",
        "[default]\n# ours\naws_secret_access_key = abc",
        f"Bag Attributes\n{PEM}",
    ],
)
def test_a_value_that_only_resembles_those_is_stored_as_it_is(node, set_from, value):
    done = set_from(f"{value}\n")
    assert (stored(node), done.stderr) == ([value], "API_KEY is added\n")


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        (f"OTHER_TOKEN={KEY}", "does not set API_KEY"),
        ("DEBUG=1", "does not set API_KEY"),
        (f"wandb = {KEY}", "does not set API_KEY"),
        (f"API key: {KEY}", "does not set API_KEY"),
        (f"API_KEY={KEY}\nAPI_KEY=other", "more than once"),
        (f'API_KEY="{KEY}$HOME"', "escapes"),
        (f"API_KEY=\n{KEY}", "no value"),
        ('API_KEY="" # to do', "no value"),
        (f"My key\n{KEY}", "title"),
        (f"# {KEY}", "only a comment"),
        (f'"{KEY}\\n"', "escapes"),
    ],
)
def test_an_ambiguous_text_is_refused_unless_it_is_meant_verbatim(node, set_from, text, cause):
    done = set_from(text)
    assert (done.exit_code, stored(node)) == (2, [])
    assert cause in done.stderr and KEY not in done.stdout + done.stderr
    set_from(text, "--verbatim")
    assert stored(node) == [text]


@pytest.mark.parametrize(("content", "cause"), [(PEM[:40], "END line"), (KEY.encode("utf-16"), "UTF-16")])
def test_a_cut_key_and_another_encoding_are_refused(node, set_from, content, cause):
    assert cause in set_from(content).stderr
    assert stored(node) == []


@pytest.mark.parametrize(
    ("typed", "value"), [(f"{PEM}\r", PEM), (f"{JSON}\r", JSON), (f"no\x15{KEY * 300}é\x7f\r", KEY * 300)], ids=range(3)
)
def test_what_is_pasted_at_the_prompt_is_stored_whole_and_not_shown(node, typed, value):
    ours, theirs = pty.openpty()
    words = [sys.executable, "-m", "ringraft", "secret", "set", "API_KEY", "--addr", node.address]
    with open(ours, "r+b", buffering=0) as terminal:
        with subprocess.Popen(words, stdin=theirs, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as command:
            assert command.stderr.read(len("API_KEY (not shown): ")) == b"API_KEY (not shown): "
            terminal.write(typed.encode())
            assert command.communicate(timeout=HANG_S)[1].endswith(b"API_KEY is added\n")
        os.write(theirs, b"nothing before")
        assert terminal.read(100) == b"nothing before"
    os.close(theirs)
    assert stored(node) == [value]
