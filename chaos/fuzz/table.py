"""Summarise recorded coverage-guided runs: ``python -m chaos.fuzz.table``."""

from __future__ import annotations

import json
from pathlib import Path

RESULTS = Path(__file__).parent.parent / "results" / "fuzz.jsonl"


def table(lines: list[str]) -> str:
    """Each reader's runs together, in Markdown."""
    rows = [json.loads(line) for line in lines]
    told = ["| reader | inputs led by coverage | minutes | branches reached | found |", "|---|---|---|---|---|"]
    for name in dict.fromkeys(row["target"] for row in rows):
        runs = [row for row in rows if row["target"] == name]
        inputs, seconds = (sum(row[key] or 0 for row in runs) for key in ("inputs", "seconds"))
        reached = max(row["branches_reached"] or 0 for row in runs)
        told.append(f"| {name} | {inputs:,} | {seconds / 60:.0f} | {reached} | {sum(row['found'] for row in runs)} |")
    return "\n".join(told)


if __name__ == "__main__":
    print(table(RESULTS.read_text("utf-8").splitlines()))
