"""Extracts the shell commands and code blocks of README.md and ``docs/``."""

from __future__ import annotations

import re

from tests.node.processes import ROOT

PAGES = [
    "README.md",
    *sorted(str(path.relative_to(ROOT)) for path in (ROOT / "docs").rglob("*.md") if path.parent.name != "generated"),
]


def code(page: str, language: str) -> list[str]:
    """Return a page's code blocks in one language, such as ``bash``."""
    text = (ROOT / page).read_text("utf-8")
    return re.findall(rf"^```{language}\n(.*?)^```", text, re.MULTILINE | re.DOTALL)


def files(page: str) -> dict[str, str]:
    """Return the files that a page shows, by name: the blocks that start with a comment like ``# mine.yaml``."""
    blocks = [*code(page, "yaml"), *code(page, "python")]
    return {found[1]: block for block in blocks if (found := re.match(r"# ([\w./-]+\.(?:yaml|py))\n", block))}


def commands(block: str) -> list[str]:
    """Each command of a block as one line, without comments."""
    lines = [re.sub(r"(^|\s+)#\s.*", "", line) for line in re.sub(r"\\\n\s*", "", block).splitlines()]
    return [line for line in lines if line]


def listed(page: str) -> list[str]:
    """Return all shell commands of a page, in order."""
    return [line for block in code(page, "bash") for line in commands(block)]
