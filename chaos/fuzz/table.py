"""The ``python -m chaos.fuzz.table`` command: summarizes the recorded coverage-guided runs."""

from __future__ import annotations

import json
from pathlib import Path

RESULTS = Path(__file__).parent.parent / "results" / "fuzz.jsonl"


def table(lines: list[str]) -> str:
    """Return a Markdown table with the totals of each target's runs."""
    rows = [json.loads(line) for line in lines]
    output = ["| target | coverage-guided inputs | minutes | branches reached | findings |", "|---|---|---|---|---|"]
    for name in dict.fromkeys(row["target"] for row in rows):
        runs = [row for row in rows if row["target"] == name]
        inputs, seconds = (sum(row[key] or 0 for row in runs) for key in ("inputs", "seconds"))
        reached = max(row["branches_reached"] or 0 for row in runs)
        output.append(f"| {name} | {inputs:,} | {seconds / 60:.0f} | {reached} | {sum(row['found'] for row in runs)} |")
    return "\n".join(output)


if __name__ == "__main__":
    print(table(RESULTS.read_text("utf-8").splitlines()))
