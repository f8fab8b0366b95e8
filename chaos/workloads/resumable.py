"""The program that the ``checkpoints`` workload runs. It reads an input, checkpoints each step and writes an artifact.

A checkpoint consists of two files that are written one after the other. If the files of a restored checkpoint come from
different steps, the program reports ``torn`` in its result.
"""

import hashlib
import json
import os
import sys
import time
from pathlib import Path

STEPS = 3
STEP_S = 1.3
"""The duration of a step. It is long enough for the worker to see the checkpoint directory unchanged and upload it."""
UNIT_BYTES = 256 << 10


def weights(data: bytes, step: int) -> bytes:
    """Return the fake model after ``step``.

    Its size is proportional to the step, so a checkpoint's size shows its step.
    """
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
