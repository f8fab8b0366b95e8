"""Extracts the shell commands and code blocks of README.md and ``docs/``."""

from __future__ import annotations

import re

from tests.node.processes import ROOT

PAGES = [
    "README.md",
    *sorted(str(path.relative_to(ROOT)) for path in (ROOT / "docs").rglob("*.md") if path.parent.name != "generated"),
]
VARYING = re.compile(r"\b[0-9a-f]{8,}\b|[-+]?\d+(?:[.,:]\d+)*(?: ?(?:ms|s|min|m|h|d|B|[kKMGT]i?B)\b)?")
"""Hashes, and numbers with their units."""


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


def outputs(page: str) -> list[str]:
    """Return the output that a page shows of its commands: each ``text`` block that directly follows a ``bash`` one."""
    text = (ROOT / page).read_text("utf-8")
    return re.findall(r"^```bash\n(?:(?!```).*\n)*```\n+```text\n((?:(?!```).*\n)*)```", text, re.MULTILINE)


def missing_lines(shown: str, printed: str) -> list[str]:
    """Return the lines of ``shown`` that were not printed. Numbers and spacing may differ, and "…" is any text."""
    whole = _outline(printed)
    patterns = {line: ".*".join(re.escape(_outline(part)) for part in line.split("…")) for line in shown.splitlines()}
    return [line for line, pattern in patterns.items() if not re.search(pattern, whole)]


def assert_output_is_true(page: str, printed: str) -> None:
    """Check the output that a page shows against all that its commands have printed."""
    missing = missing_lines("".join(outputs(page)), printed)
    assert not missing, f"{page} shows lines that were not printed: {missing}\n{printed}"


def _outline(text: str) -> str:
    return " ".join(VARYING.sub("0", text).split())
