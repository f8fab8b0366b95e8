"""The former home of ``games.arguments.CONTENT``."""

from ringraft.games.arguments import CONTENT

__all__ = ["CONTENT"]
