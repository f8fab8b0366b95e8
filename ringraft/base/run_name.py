"""``GAME[:NAME][@N]``, which names a run or one of its generations, and the number of players in such a name."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from ringraft.base.outcomes import first_few

RUN_FORM: Final = "GAME[:NAME]"
FORM: Final = f"{RUN_FORM}[@N]"
UNNAMED: Final = "-"
"""Stands for the name of a run that has none. No run can have this name."""
PLAYERS_DEFAULT: Final = 2
RUNS_COMPARED_MAX: Final = 48
SEEDS_MAX: Final = RUNS_COMPARED_MAX // 2
"""Two groups of this size fit into one comparison."""
_PARTS: Final = re.compile(r"(?P<game>[^:@]+)(?::(?P<name>[^@]+))?(?:@(?P<generation>[0-9]{1,9}))?")
_SEED: Final = re.compile(r"(?:\A|-)seed([1-9][0-9]?)\Z")


@dataclass(frozen=True, slots=True)
class RunName:
    """Only the cluster knows whether it exists."""

    game: str
    """A game or a variant. Before ``@N``, a run's name may stand here too."""
    name: str | None = None
    generation: int | None = None

    @classmethod
    def parse(cls, text: str) -> RunName:
        """The name ``-`` is the run without a name. Raises ValueError."""
        parts = _PARTS.fullmatch(text)
        if parts is None or not parts["game"].strip("."):
            raise ValueError(f"{text!r} is not of the form {FORM}; write it as hex8, hex8:baseline or hex8:baseline@40")
        name = None if parts["name"] == UNNAMED else parts["name"]
        generation = None if parts["generation"] is None else int(parts["generation"])
        return cls(parts["game"], name, generation)

    @property
    def run(self) -> str:
        """The text without the generation, as the API's ``config`` takes it."""
        return self.game if self.name is None else f"{self.game}:{self.name}"

    def __str__(self) -> str:
        return self.run if self.generation is None else f"{self.run}@{self.generation}"


def with_seed(name: str | None, number: int) -> str:
    """Return the name that ``--seeds`` gives one of its runs, such as ``wide-seed2``."""
    return f"{name}-seed{number}" if name else f"seed{number}"


def seed_number(name: str | None) -> int | None:
    """Return the number in a name that ``with_seed`` has made, or None for any other."""
    ending = _SEED.search(name or "")
    return int(ending[1]) if ending else None


def without_seed(name: str) -> str:
    """Return the name that ``--seeds`` has made this one from. Any other name stays."""
    return _SEED.sub("", name) or UNNAMED


def group_hint(run: str, all_runs: Iterable[str], next_step: str = "name one of its runs") -> str:
    """Return the end of an error about a missing run, if ``--seeds`` has made runs from its name. Otherwise empty."""
    variant, _, name = run.partition(":")
    stem = name or UNNAMED
    names = {other.partition(":")[2] for other in all_runs if other.startswith(f"{variant}:")}
    numbers = sorted(number for other in names if (number := seed_number(other)) and without_seed(other) == stem)
    seeds = [f"{variant}:{with_seed(name, number)}" for number in numbers]
    return f"; that is a group of seeds, so {next_step}: {first_few(seeds)}" if seeds else ""


def players_of(variant: str) -> int:
    """Return the number of players in a variant, such as 3 for ``hex8_3p``. The default is two."""
    found = re.search(r"_([2-9]|[1-9][0-9]{1,2})p\Z", variant)
    return int(found[1]) if found else PLAYERS_DEFAULT
