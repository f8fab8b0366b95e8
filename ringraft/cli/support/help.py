"""Help texts: command groups with sections, examples, and hidden aliases for renamed commands."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import click


class SectionedGroup(click.Group):
    """A command group whose help lists the commands under headings. Unlisted commands go into the first section."""

    def __init__(self, *args: Any, sections: Mapping[str, Sequence[str]], **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.sections = sections

    def summaries(self, context: click.Context) -> dict[str, str]:
        """The one-line description of each visible command."""
        return {name: one.get_short_help_str(limit=200) for name, one in self.commands.items() if not one.hidden}

    def format_commands(self, context: click.Context, formatter: click.HelpFormatter) -> None:
        summaries = self.summaries(context)
        listed = {name for names in self.sections.values() for name in names}
        unlisted = [name for name in summaries if name not in listed]
        width = max(map(len, summaries))
        for heading, names in self.sections.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), summaries[name]) for name in (*names, *unlisted)])
            unlisted = []


def with_examples(text: str, *examples: str) -> str:
    """Build a help text for a command that has no docstring. ``examples`` are command lines without ``ringraft``."""
    return f"{text}\n\n\b\nExamples:\n" + "\n".join(f"  ringraft {example}" for example in examples)
