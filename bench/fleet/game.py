"""A game whose programs sleep. They note their start and end in a journal, which the cluster never sees."""

from __future__ import annotations

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Final

NAME: Final = "sleep"
GAMES_PER_ITEM: Final = 20
"""A loop's default. Self-play and matches of another size take proportionally longer."""
SPREAD_PERCENT: Final = 40
GAMES_BYTES: Final = 20_000
HUNG: Final = "hung"
"""In the journal, the stage of a program that hangs. It notes its end when it is stopped."""

SCRIPT: Final = f"""\
stage=$1 games=$2 out=$3
shift 3
if [ "$stage" = train ]; then read -r first < "$1"; set -- "$first"; fi
for input; do [ ! -f "$input" ] || : < "$input"; done
percent=$((100 - {SPREAD_PERCENT} + RANDOM % (2 * {SPREAD_PERCENT} + 1)))
ms=$((ITEM_MS * games * percent / (100 * {GAMES_PER_ITEM})))
name=$$-$EPOCHREALTIME
if ((RANDOM % 100 < HANG_PERCENT)); then
    echo "$name {HUNG} $EPOCHREALTIME 0" >> "$JOURNAL"
    trap 'echo "$name $EPOCHREALTIME" >> "$JOURNAL"; exit 1' TERM
    sleep 1d & wait
fi
# The workers' data directories are beside the journal.
below=${{out#"${{JOURNAL%/*}}"/}}
tuned=$JOURNAL.tuned.${{below%%/*}}
[ -e "$tuned" ] || ms=$((ms + TUNING_MS))
echo "$name $stage $EPOCHREALTIME $ms" >> "$JOURNAL"
if [ "$PRINTS" = True ]; then
    for ((; ms > 1000; ms -= 1000)); do echo "$ms ms are left"; sleep 1; done
fi
sleep "$ms"e-3
: > "$tuned"
case $stage in
selfplay) printf '%-{GAMES_BYTES}s' "$name" > "$out/games" ;;
train) printf "%-${{MODEL_BYTES}}s" "$name" > "$out/model" ;;
match)
    if cmp -s "$1" "$2"; then chance=50; else chance=75; fi
    for ((game = wins = 0; game < games; game++)); do wins=$((wins + (RANDOM % 100 < chance))); done
    echo "{{\\"wins\\": $wins, \\"draws\\": 0, \\"losses\\": $((games - wins))}}" ;;
esac
echo "$name $EPOCHREALTIME" >> "$JOURNAL"
"""
ARGUMENTS: Final = {
    "selfplay": ["{num_games}", "{out}", "{model}", "{seed}"],
    "train": [str(GAMES_PER_ITEM), "{out}", "{files_list}"],
    "match": ["{num_games}", "{out}", "{candidate}", "{opponent}", "{seed}"],
}


def write(
    directory: Path,
    journal: Path,
    *,
    item_s: float,
    model_bytes: int,
    prints: bool,
    tuning_s: float,
    hang_percent: int,
    has_league: bool = False,
) -> None:
    """Create the game's directory. A candidate wins three games of four, and half of those against itself."""
    directory.mkdir()
    journal.touch()
    (directory / "stage.sh").write_text(SCRIPT)
    variables = {
        "JOURNAL": journal,
        "ITEM_MS": round(1000 * item_s),
        "MODEL_BYTES": model_bytes,
        "PRINTS": prints,
        "TUNING_MS": round(1000 * tuning_s),
        "HANG_PERCENT": hang_percent,
    }
    environment = {"LC_ALL": "C"} | {name: str(value) for name, value in variables.items()}
    stages = {stage: {"command": ["bash", "stage.sh", stage, *words]} for stage, words in ARGUMENTS.items()}
    if has_league:
        stages["selfplay"]["command"].append("{opponent}")
    (directory / "game.yaml").write_text(json.dumps({"name": NAME, "env": environment, **stages}))


@dataclass(slots=True)
class Program:
    """One run of a stage. The times are of the wall clock."""

    stage: str
    began_s: float
    due_s: float
    ended_s: float | None = None
    """None while it runs, and if it was stopped."""
    is_stopped: bool = False
    """Only light workers note this. A real program is known to be stopped once it is overdue."""


def read_journal(path: Path) -> list[Program]:
    programs: dict[str, Program] = {}
    for line in path.read_text().split("\n")[:-1]:
        match line.split():
            case [name, stage, began, duration_ms]:
                programs[name] = Program(stage, float(began), float(began) + int(duration_ms) / 1000)
            case [name, "stopped"]:
                programs[name].is_stopped = True
            case [name, ended]:
                programs[name].ended_s = float(ended)
    return list(programs.values())
