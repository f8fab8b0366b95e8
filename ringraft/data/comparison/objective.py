"""Guesses from a column's name whether it measures quality, and in which direction."""

from __future__ import annotations

import re
from typing import Final, Literal

Direction = Literal["lower", "higher"]

LOWER: Final = frozenset({"loss", "error", "err", "mse", "mae", "rmse", "nll", "perplexity", "ppl", "regret", "wer"})
HIGHER: Final = frozenset(
    {"accuracy", "acc", "elo", "reward", "rew", "return", "score", "win", "winrate", "fitness", "f1", "auc", "bleu"}
)
NEITHER: Final = frozenset({"std", "stddev", "stderr", "var", "variance", "scale", "weight", "coef", "count", "code"})
"""A name with one of these words, such as ``reward_std`` or ``loss_scale``, is no objective."""
HELD_OUT: Final = frozenset({"val", "valid", "validation", "eval", "test"})
WORD: Final = re.compile(r"[A-Z]?[a-z0-9]+|[A-Z0-9]+(?![a-z])")


def better(name: str) -> Direction | None:
    """Which values of the column are better; None if its name does not say."""
    words = _words(name)
    if not words.isdisjoint(NEITHER) or words.isdisjoint(LOWER) == words.isdisjoint(HIGHER):
        return None
    return "higher" if words.isdisjoint(LOWER) else "lower"


def preference(name: str) -> tuple[bool, bool, int, bool]:
    """A sort key that puts ``val_loss`` before ``loss``, that before ``policy_loss``, and ``train_loss`` last."""
    words = _words(name)
    return words.isdisjoint(HELD_OUT), "train" in words, len(words), "loss" not in words


def _words(name: str) -> set[str]:
    return {word.lower() for word in WORD.findall(name)}
