"""The program of the ``checkpoints`` workload. It reads an input file, saves after each step, and leaves one file.

Its checkpoint is two files that are written one after the other. A restored checkpoint whose files do not belong
together ends the item with the result ``torn``.
"""

import hashlib
import json
import os
import sys
import time
from pathlib import Path

STEPS = 3
STEP_S = 1.3
"""Long enough for a worker to find the directory unchanged and store it."""
UNIT_BYTES = 256 << 10


def weights(data: bytes, step: int) -> bytes:
    """The model after ``step``. Its size tells the step, so the size of a checkpoint does too."""
    return hashlib.shake_128(data + bytes([step])).digest(step * UNIT_BYTES)


def main() -> None:
    config, directory = json.load(sys.stdin), Path(os.environ["RINGRAFT_CHECKPOINT_DIR"])
    data = Path(os.environ["RINGRAFT_INPUT_DATA"]).read_bytes()
    found = {path.name: path.read_bytes() for path in directory.iterdir()}
    first = found["step"][0] if found.get("step") else 0
    is_torn = found != ({"step": bytes([first]), "model": weights(data, first)} if first else {})
    print(f"from {first}")
    for step in range(first + 1, STEPS + 1):
        (directory / "model").write_bytes(weights(data, step))
        (directory / "step").write_bytes(bytes([step]))
        with open(os.environ["RINGRAFT_METRICS_FILE"], "a") as metrics:
            print(json.dumps({"step": step}), file=metrics)
        print(f"step {step}")
        if step == config["fail_at"]:
            sys.exit(1)
        time.sleep(STEP_S if step < STEPS else 0)
    Path(os.environ["RINGRAFT_OUTPUT_DIR"], "model").write_bytes(weights(data, STEPS))
    result = {"resumed_at": first, "torn": is_torn}
    Path(os.environ["RINGRAFT_RESULT_FILE"]).write_text(json.dumps({"result": result}))


if __name__ == "__main__":
    main()
