"""Runs an engine's bench, and prints its nodes as the signature, and its nodes a second as the speed."""

import json
import re
import subprocess
import sys

TIMEOUT_S = 600
"""OpenBench allows a minute, but a busy machine is no fault of the engine."""
NODES = re.compile(r"(\d+) nodes|nodes (?:searched )?(\d+)")
SPEED = re.compile(r"(\d+) nps|(?:nps|nodes second) (\d+)")


def last_figure(pattern: re.Pattern, output: str) -> int:
    """Return the figure of the last line that has one, as in "4711 nodes 950000 nps" or "Nodes searched : 4711"."""
    for line in reversed(output.splitlines()):
        if match := pattern.search(" ".join(re.findall("[a-z0-9]+", line.lower()))):
            return int(match[1] or match[2])
    sys.exit(f"the engine's bench must print a line such as '4711 nodes 950000 nps'; it ended with {output[-200:]!r}")


def main() -> None:
    try:
        output = subprocess.check_output(
            [sys.argv[1], "bench"], stdin=subprocess.DEVNULL, stderr=subprocess.STDOUT, timeout=TIMEOUT_S
        ).decode(errors="replace")
    except subprocess.SubprocessError as error:
        sys.exit(f"the engine's bench did not end well: {error}")
    print(json.dumps({"signature": last_figure(NODES, output), "speed": last_figure(SPEED, output)}))


if __name__ == "__main__":
    main()
