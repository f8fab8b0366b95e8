"""A game of shell scripts whose players have known strengths.

Its programs also append what they did to a *journal*, which the cluster never sees.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import yaml

NAME, VARIANT = "soak", "soak_2p"
ANCHOR, ANCHOR_ELO = "random", 400
ELO_PER_TRAINING: Final = 60
GAMES_PER_ITEM: Final = 400
"""Games cost nothing here, and so many make the ratings exact enough to check."""
GAME_BYTES: Final = 1000
ATTEMPTS: Final = 100
"""Enough that lost machines fail no item."""

SCRIPTS: Final = {
    "selfplay.sh": f"""\
[ -z "$2" ] || : < "$2"
read -r name < /proc/sys/kernel/random/uuid
echo "played $name $4" >> "$JOURNAL"
echo "played $name"
printf '%-{GAME_BYTES}s' "$name" > "$1/games"
""",
    "train.sh": f"""\
read -r first < "$3"; : < "$first"
elo=0 parent=none
[ ! -e "$2/weights" ] || read -r elo parent < "$2/weights"
read -r name < /proc/sys/kernel/random/uuid
elo=$((elo + {ELO_PER_TRAINING}))
echo "trained $name $elo $parent" >> "$JOURNAL"
echo "$elo $name" | tee "$2/weights" > "$1/model"
""",
    "match.sh": f"""\
elo_of() {{
    case $1 in {ANCHOR}) elo=0 ;; *) read -r elo _ < "$1" ;; esac
}}
elo_of "$3"; lead=$elo; elo_of "$4"
exec awk -v games="$1" -v seed="$2" -v lead=$((lead - elo)) 'BEGIN {{
    srand(seed)
    for (game = 0; game < games; game++) wins += rand() < 1 / (1 + 10 ^ (-lead / 400))
    printf "{{\\"wins\\": %d, \\"draws\\": 0, \\"losses\\": %d}}\\n", wins, games - wins
}}'
""",
}
ARGUMENTS: Final = {
    "selfplay": ["{out}", "{model}", "{seed}", "{num_games}"],
    "train": ["{out}", "{state}", "{files_list}"],
    "match": ["{num_games}", "{seed}", "{candidate}", "{opponent}"],
}


def write(directory: Path, journal: Path) -> None:
    """Create the game's directory."""
    directory.mkdir()
    manifest: dict[str, object] = {"name": NAME, "agents": [ANCHOR], "env": {"JOURNAL": str(journal)}}
    for stage in ARGUMENTS:
        (directory / f"{stage}.sh").write_text(SCRIPTS[f"{stage}.sh"])
        manifest[stage] = {"command": ["sh", "-e", f"{stage}.sh", *ARGUMENTS[stage]], "max_attempts": ATTEMPTS}
    (directory / "game.yaml").write_text(yaml.safe_dump(manifest))


@dataclass(frozen=True, slots=True)
class Journal:
    """What the programs made, also in attempts that did not count. Files are named by their SHA-256."""

    games: dict[str, int]
    """The number of games in each file. A slower machine gets smaller items."""
    elos: dict[str, int]
    """Each model's lead over the anchor."""
    parents: dict[str, str | None]
    """For each model, the one whose trainer's state it was trained from."""

    @classmethod
    def read(cls, path: Path) -> Journal:
        lines = [line.split() for line in path.read_text().splitlines()]
        trained = [line[1:] for line in lines if line[0] == "trained"]
        models = {name: _sha256(f"{elo} {name}\n") for name, elo, _ in trained}
        return cls(
            {_sha256(line[1].ljust(GAME_BYTES)): int(line[2]) for line in lines if line[0] == "played"},
            {models[name]: int(elo) for name, elo, _ in trained},
            {models[name]: models.get(parent) for name, _, parent in trained},
        )


def _sha256(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()
