"""``GAME[.BOARD][_Np][:NAME]``, the key of a run. No other module splits or joins it.

The state stores the text, and ``apply`` reads it here, so the parts of a text must never change.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

RUN_FORM: Final = "GAME[:NAME]"
FORM: Final = f"{RUN_FORM}[@N]"
UNNAMED: Final = "-"
"""Stands for the name of a run that has none. No run can have this name."""
_TYPED: Final = re.compile(r"(?P<variant>[^:@]+)(?::(?P<name>[^@]+))?(?:@(?P<generation>[0-9]{1,9}))?")
VARIANT: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*_([0-9]{1,3})p")


@dataclass(frozen=True, slots=True)
class RunKey:
    """A run, such as ``discs.hex7_3p:big``. Only the cluster knows whether it exists."""

    variant: str
    """``discs.hex7_3p``. A user may leave out the board and the players."""
    name: str = ""
    generation: int | None = None
    """The ``@N`` that a user has typed. A stored key has none."""

    @staticmethod
    @lru_cache(maxsize=4096)
    def of(key: str) -> RunKey:
        """Read a stored key, which can be any text, because earlier releases took any."""
        return RunKey(*RunKey.split(key))

    @staticmethod
    def parse(text: str) -> RunKey:
        """Read what a user has typed. The name ``-`` is the run without a name. Raises ValueError."""
        parts = _TYPED.fullmatch(text)
        if parts is None or not parts["variant"].strip("."):
            raise ValueError(f"{text!r} is not of the form {FORM}; write it as hex8, hex8:baseline or hex8:baseline@40")
        name = "" if parts["name"] in (None, UNNAMED) else parts["name"]
        return RunKey(parts["variant"], name, None if parts["generation"] is None else int(parts["generation"]))

    @staticmethod
    def split(key: str) -> tuple[str, str]:
        variant, _, name = key.partition(":")
        return variant, name

    @staticmethod
    def join(variant: str, name: str | None) -> str:
        return f"{variant}:{name}" if name and name != UNNAMED else variant

    @staticmethod
    def has_name(text: str) -> bool:
        """Whether a name is written, even ``-``."""
        return ":" in text

    @staticmethod
    def named_range(variant: str) -> tuple[str, str]:
        """The keys of a variant's named runs sort between these two."""
        return f"{variant}:", f"{variant};"

    @staticmethod
    @lru_cache(maxsize=1024)  # Each added item needs it.
    def join_players(board_type: str, players: int) -> str:
        return f"{board_type}_{players}p"

    @staticmethod
    def join_board(game: str, board: str | None) -> str:
        return f"{game}.{board}" if board else game

    @staticmethod
    def split_board(board_type: str) -> tuple[str, str]:
        """Other names have dots too, so only the state knows whether this is a board (``state/training/boards.py``)."""
        game, _, board = board_type.partition(".")
        return game, board

    @property
    def players(self) -> int | None:
        found = VARIANT.fullmatch(self.variant)
        return int(found[1]) if found else None

    @property
    def board_type(self) -> str:
        """``discs.hex7``, for a key that has its players."""
        return self.variant.rpartition("_")[0]

    @property
    def without_players(self) -> str:
        """Like ``board_type``, for a key that may lack them."""
        return self.variant if self.players is None else self.board_type

    @property
    def game(self) -> str:
        return self.split_board(self.without_players)[0]

    @property
    def board(self) -> str:
        return self.split_board(self.without_players)[1]

    def stands_for(self, other: RunKey) -> bool:
        """Whether this is the variant of ``other``, perhaps without its board or its players."""
        fits = self.without_players in (other.board_type, other.game) and self.players in (None, other.players)
        return fits or self.variant == other.board_type

    @property
    def run(self) -> str:
        """The text without the generation, as the state stores it and the API's ``config`` takes it."""
        return self.join(self.variant, self.name)

    def __str__(self) -> str:
        return self.run if self.generation is None else f"{self.run}@{self.generation}"
