"""A fake training program that does not import ringraft. Its config, on standard input, controls its behaviour.

It trains up to step ``pause_at`` and waits there. If it has resumed from a checkpoint, it trains up to ``steps``.
"""

import json
import os
import signal
import sys
import time
from pathlib import Path

config = json.load(sys.stdin)
directory = Path(os.environ["RINGRAFT_CHECKPOINT_DIR"])
state = directory / "state" / "step"
first = step = int(state.read_text()) if state.exists() else 0


def save():
    state.parent.mkdir(exist_ok=True)
    state.write_text(str(step))
    Path(os.environ["RINGRAFT_PROGRESS_FILE"]).write_text(json.dumps({"step": step}))


def on_sigterm(*_):
    os.write(1, b"got SIGTERM\n")
    time.sleep(config.get("save_s", 0))
    save()
    os.write(1, b"saved\n")
    sys.exit(config.get("exit", 0))


signal.signal(signal.SIGTERM, on_sigterm)
print(f"starting at {first}")
while step < (config.get("steps", 10) if first else config.get("pause_at", 5)):
    step += 1
    with open(os.environ["RINGRAFT_METRICS_FILE"], "a") as metrics:
        print(json.dumps({"step": step, "loss": 1 / step}), file=metrics)
    if step == config.get("save_at"):
        save()
if not first:
    print("waiting")
    time.sleep(600)
Path(os.environ["RINGRAFT_RESULT_FILE"]).write_text(json.dumps({"result": {"resumed_at": first}}))
