"""Entry points that are written like ordinary training code."""

import argparse
import atexit
import math
import multiprocessing
import os
import signal
import sys
import threading
import time
from pathlib import Path


def surroundings(task):
    argparse.ArgumentParser().parse_args()
    return {
        "argv": sys.argv,
        "files": os.listdir(),
        "is_scratch": Path.cwd().samefile(task.directory),
        "interrupts": signal.getsignal(signal.SIGINT) is signal.default_int_handler,
        "hangs_up": signal.getsignal(signal.SIGHUP) is signal.SIG_DFL,
        "blocked": sorted(signal.pthread_sigmask(signal.SIG_BLOCK, ())),
        "variables": sorted(os.environ),
    }


def square(n):
    return n * n


def pools(task):
    context = multiprocessing.get_context(task.config["method"])
    # Both stay open, as in a script that relies on its exit to clean up.
    task.config["kept"] = manager, pool = context.Manager(), context.Pool(1)
    return {"squares": list(manager.list(pool.map(square, [2, 3])))}


def unflushed(task):
    global log
    log = (task.output_dir / "log").open("w")
    log.write("last line")
    atexit.register((task.output_dir / "closed").touch)
    if task.config["thread"]:
        threading.Thread(target=time.sleep, args=(600,)).start()


def reports(task):
    task.progress({"loss": math.nan, "model": object(), "step": 3})
    task.progress({"loss": math.nan, "model": object(), "step": 4})
    time.sleep(600)


def torch_training(task):
    import torch

    data = torch.utils.data.TensorDataset(torch.arange(8.0))
    global loader
    loader = torch.utils.data.DataLoader(data, batch_size=4, num_workers=2, persistent_workers=True)
    weight = torch.ones((), requires_grad=True)
    loss = sum((batch * weight).sum() for (batch,) in loader)
    task.progress({"loss": loss})
    return {
        "loss": loss,
        "diverged": loss * math.nan,
        "policy": torch.tensor([[0.5, 0.25]], dtype=torch.bfloat16),
        "shape": torch.Size([2, 3]),
        "won": loss > 0,
        "threads": torch.get_num_threads(),
    }
