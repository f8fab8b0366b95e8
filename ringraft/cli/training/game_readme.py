"""The README that ``ringraft game init`` writes beside a game, and the commands that a new game needs next."""

from __future__ import annotations

import shlex
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from ringraft.games.manifest import Manifest

README: Final = "README.md"
ABOUT_TEMPLATE: Final = """\
Nim in plain Python, as a start for a game of your own. `game.yaml` has the commands that ringraft runs for self-play,
training and matches. `nim.py` implements them, and does not import ringraft.

To train your own game, put your programs here, and name them in `game.yaml`."""
ABOUT_EXAMPLE: Final = "A copy of ringraft's example `{example}`. `ringraft manual examples` describes it."
USAGE: Final = """\
## Run it

Run these in this directory. All but the first need a cluster, which `ringraft dev` starts in another terminal.

```sh
{commands}
```

After a change, `ringraft game add .` uploads a new version, and running loops follow it.

## Read on

| Command | Topic |
|---|---|
| `ringraft manual tutorials/game` | Your own game, step by step |
| `ringraft manual own-trainer` | A trainer that you already have |
| `ringraft manual game-yaml` | Every field of `game.yaml` |
| `ringraft manual --search WORDS` | Anything else |
"""


def readme_text(game: Manifest, example: str | None) -> str:
    about = ABOUT_TEMPLATE if example is None else ABOUT_EXAMPLE.format(example=example)
    return "\n\n".join([f"# {game.name}", about, USAGE.format(commands="\n".join(first_commands(game, ".")))])


def first_commands(game: Manifest, directory: str) -> list[str]:
    quoted = shlex.quote(directory)
    return [f"ringraft game check {quoted}", f"ringraft game add {quoted}", *training_commands(game)]


def training_commands(game: Manifest) -> list[str]:
    """Return the commands that start a loop and show its progress. None at all if the game cannot be trained."""
    has_games = "selfplay" in game.stages or game.trainer_plays
    if not has_games or not {"train", "match"} <= game.stages.keys():
        return []
    runs = f"{game.name} --all-variants" if game.boards else game.name
    if (game.loop or {}).get("endless"):
        status = "list" if game.boards else f"status {game.name}"
        return [f"ringraft loop start {runs}", f"ringraft loop {status} --watch"]
    return [f"ringraft loop start {runs} --wait"]
