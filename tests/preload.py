"""What the tests' fork server does once, so that no node or command has to."""

import gc
import importlib

from ringraft.config import load_settings


def prepare() -> None:
    for name in ("ringraft.cli.main", "ringraft.cli.cluster.node"):
        importlib.import_module(name)
    load_settings({}, env={})
    gc.collect()
    gc.freeze()
