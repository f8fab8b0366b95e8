"""The examples run under the ``python3`` of a user's machine, which is 3.9 on a Mac."""

import ast
from pathlib import Path

EXAMPLES = Path(__file__).parent.parent / "examples"
NEWER_KEYWORDS = {"strict", "slots", "kw_only"}
NEWER_NAMES = {"pairwise", "batched", "bit_count", "tomllib", "StrEnum", "UTC", "Self", "TypeAlias"}
"""What is often used of the later standard library."""


def newer_than_python_3_9(text):
    """Yield the numbers of the lines that would fail. Newer syntax raises SyntaxError."""
    evaluates_annotations = "from __future__ import annotations" not in text
    for node in ast.walk(ast.parse(text, feature_version=(3, 9))):
        if isinstance(node, ast.keyword) and node.arg in NEWER_KEYWORDS:
            yield node.lineno
        if getattr(node, "attr", None) in NEWER_NAMES or (isinstance(node, ast.alias) and node.name in NEWER_NAMES):
            yield node.lineno
        annotation = getattr(node, "annotation", None) or getattr(node, "returns", None)
        if annotation and evaluates_annotations and any(isinstance(part, ast.BitOr) for part in ast.walk(annotation)):
            yield node.lineno


def test_the_examples_use_nothing_newer_than_python_3_9():
    programs = sorted(EXAMPLES.glob("*/*.py"))
    assert programs
    assert [f"{path}:{line}" for path in programs for line in newer_than_python_3_9(path.read_text())] == []
