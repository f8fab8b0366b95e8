"""Every ``--help``: whole summaries, an example that parses, and no slow imports."""

import json
import re
import shlex
import subprocess
import sys

import click
import pytest

from ringraft.cli.cluster.node import voter, worker
from ringraft.cli.main import COMMANDS, SECTIONS, ringraft
from ringraft.cli.support import game_options
from tests.cli.kit import all_commands

PROGRAMS = {"ringraft": ringraft, "ringraft-voter": voter, "ringraft-worker": worker}
EVERY = {" ".join(words): one for name, root in PROGRAMS.items() for words, one in all_commands(root, name)}
VISIBLE = {name: command for name, command in EVERY.items() if not command.hidden}


def help_of(name):
    return EVERY[name].get_help(click.Context(EVERY[name], info_name=name, terminal_width=78))


@pytest.mark.parametrize("name", VISIBLE)
def test_each_command_has_an_example_that_parses(name):
    examples = help_of(name).partition("\n  Examples:\n")[2].partition("\n\n")[0].splitlines()
    assert examples, "end the docstring with a blank line, \\b, 'Examples:' and indented command lines"
    for example in examples:
        words = shlex.split(example.partition(" > ")[0])
        depth = max(count for count in range(1, len(words) + 1) if " ".join(words[:count]) in EVERY)
        path = " ".join(words[:depth])
        assert f"{path} ".startswith(f"{name} ") and path in VISIBLE, example
        if isinstance(EVERY[path], click.Group):
            assert EVERY[path].invoke_without_command and all(word[0] == "-" for word in words[depth:][:1]), example
        EVERY[path].make_context(path, words[depth:])


@pytest.mark.parametrize("name", VISIBLE)
def test_help_is_plain_text_and_explains_every_option(name):
    assert "`" not in help_of(name)
    options = [one for one in VISIBLE[name].params if isinstance(one, click.Option) and not one.hidden]
    assert [one.opts for one in options if not one.help] == []


@pytest.mark.parametrize("name", [name for name, command in VISIBLE.items() if isinstance(command, click.Group)])
def test_a_group_gives_each_command_one_whole_line(name):
    lines = [line.split(maxsplit=1) for line in help_of(name).splitlines()]
    for path, command in VISIBLE.items():
        parent, _, own = path.rpartition(" ")
        if parent == name:
            assert [own, command.help.splitlines()[0]] in lines


RETIRED_WORDS = r"(?i)experiment|\bjudg(?!e_games)|evaluat|distrust|node trust|outlier|\bsuspect\b"
RETIRED_FORMS = r"board_type|\bname=|--name|--config|CONFIG|--to (\d|N\b)|(?<![:\w])NAME@"
TRAINING_GROUPS = {*SECTIONS["Training"], "campaign"} - {"game"}


@pytest.mark.parametrize("name", VISIBLE)
def test_help_has_no_retired_word_or_form(name):
    text = " ".join(help_of(name).split())
    assert not re.search(RETIRED_WORDS, text), "docs/reference/older-names.md has today's word"
    if TRAINING_GROUPS.intersection(name.split()[1:2]):
        assert not re.search(RETIRED_FORMS, text), "write the run as GAME[:NAME][@N]"


def test_everyday_commands_come_first():
    listed = help_of("ringraft").partition("Everyday:\n")[2]
    assert listed.index("  work ") < listed.index("Training:") < listed.index("  raft ")
    assert all(f"\n  {name} " in f"\n{listed}" for name in COMMANDS)


SHOW_HELP = """
import json, sys
from ringraft.cli.main import _run, ringraft
loaded = {}
for name in json.loads(sys.argv[1]):
    before = set(sys.modules) if loaded else set()
    sys.argv = [*name.split(), "--help"]
    assert _run(ringraft, "ringraft") == 0
    loaded[name] = sorted(set(sys.modules) - before)
json.dump(loaded, sys.stderr)
"""
SLOW = (
    "aiohttp", "rich", "yaml", "psutil", "cryptography", "asyncssh", "numpy", "msgpack", "msgspec", "prometheus_client",
    "ringraft.config", "ringraft.state", "ringraft.consensus", "ringraft.worker", "ringraft.api",
)  # fmt: skip


def test_help_imports_only_its_own_command_and_no_slow_library():
    first = ["ringraft", "ringraft work"]
    names = [*first, *(name for name in EVERY if name.startswith("ringraft ") and name not in first)]
    run = subprocess.run([sys.executable, "-c", SHOW_HELP, json.dumps(names)], capture_output=True, text=True)
    assert run.returncode == 0, run.stderr
    loaded = json.loads(run.stderr)
    slow = {name: found for name, modules in loaded.items() if (found := [one for one in modules if one in SLOW])}
    assert slow == {}, "import these inside the function that needs them"
    assert not {"asyncio", "ringraft.cli.work"} & set(loaded["ringraft"])
    assert not {"asyncio", "ringraft.cli.fleet", "ringraft.cli.demo", "ringraft.cli.admin"} & set(
        loaded["ringraft work"]
    )


def test_defaults_that_help_repeats_match_their_source():
    from ringraft.cli.admin import backup, tls
    from ringraft.cli.fleet import shared
    from ringraft.cli.training import game_init
    from ringraft.cli.work import lock
    from ringraft.client.lock import TTL_S
    from ringraft.fleet.remote import CONNECT_S
    from ringraft.games import manifest
    from ringraft.rescue.generation import INDEX_GAP
    from ringraft.tls import authority
    from ringraft.worker.games import check, results

    assert (backup.INDEX_GAP, lock.TTL_S, shared.CONNECT_TIMEOUT_S) == (INDEX_GAP, TTL_S, CONNECT_S)
    assert (tls.AUTHORITY_DAYS, tls.NODE_DAYS) == (authority.AUTHORITY_DAYS, authority.NODE_DAYS)
    assert (game_options.CHECK_GAMES, game_options.CHECK_GAMES_MAX) == (check.GAMES, results.GAMES_MAX)
    assert manifest.FILE_NAME == game_init.MANIFEST


def test_a_mistyped_command_gets_a_suggestion(run_at):
    code, _, err = run_at(None, "wrok")
    assert (code, "Did you mean 'work'?" in err) == (2, True)
