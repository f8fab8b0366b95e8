"""Expands the abbreviated model hashes that tables show."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import echo_err
from ringraft.cli.work.warnings import MODEL_FIELDS
from ringraft.client import ClientError
from ringraft.client.ratings import Ratings
from ringraft.client.training import Models

if TYPE_CHECKING:
    from ringraft.client import Client

SURE_CHARS_MIN: Final = 12
"""A shorter word of hexadecimal digits that matches no model is taken for a name, without a warning."""
PREFIX: Final = re.compile(r"(?<![\w.@-])[0-9a-f]{8,63}(?![\w.-])")
FULL: Final = "`ringraft elo leaderboard -o wide` and `ringraft model list` show the full SHA-256"
OF_OUTPUT: Final = "`ringraft work show ID --json` shows that of a job's output"


async def _known(client: Client) -> set[str]:
    """The best, the newest and the rated models of all games."""
    rows = await Models(client).all()
    known = {one for row in rows for one in (row["model"], *row.get("trained", ()))}
    known |= {row["model"] for row in await Ratings(client).all()}
    return set(filter(None, known))


def _match(known: set[str], prefix: str) -> str | None:
    found = sorted(one for one in known if one.startswith(prefix))
    if len(found) > 1:
        raise CommandFailed(ExitCode.USAGE, f"{len(found)} models begin with {prefix}; give more of it: {FULL}")
    return found[0] if found else None


def unknown(prefix: str) -> str:
    return f"no best, recent or rated model begins with {prefix}; {FULL}, and {OF_OUTPUT}"


async def full_hash(client: Client, text: str) -> str | None:
    """The one model whose hash begins with ``text``, if any. Raises CommandFailed if there are several."""
    return _match(await _known(client), text.lower()) if PREFIX.fullmatch(text.lower()) else None


async def expand_agents(client: Client, texts: Sequence[str]) -> list[str]:
    """Expand the abbreviated hashes in each text. One that matches nothing stays, because it may be an agent's name."""
    if not any(map(PREFIX.search, texts)):
        return list(texts)
    try:
        models = await _known(client)
    except ClientError as error:
        echo_err(f"warning: abbreviated hashes cannot be looked up: {error}")
        return list(texts)

    def expand(found: re.Match[str]) -> str:
        if (full := _match(models, found[0])) is None and len(found[0]) >= SURE_CHARS_MIN:
            echo_err(f"warning: {unknown(found[0])}")
        return full or found[0]

    return [PREFIX.sub(expand, text) for text in texts]


async def expand_pairs(client: Client, words: Sequence[str], *, has_game: bool = False) -> list[str]:
    """Expand the models in a game's KEY=VALUE arguments. Do it before parsing them: a hash may look like a number."""
    if not has_game and not any(word.startswith("board_type=") for word in words):
        return list(words)
    naming = [word for word in words if word.partition("=")[0] in MODEL_FIELDS]
    expanded = dict(zip(naming, await expand_agents(client, naming), strict=True))
    return [expanded.get(word, word) for word in words]
