"""Keeps tests away from real providers, where a mistake would cost money.

In this process, the providers' addresses are replaced by one on loopback. A node in another process has no key except a
stand-in's, which the product sends to no real provider. Slurm's commands find an empty configuration in place of the
machine's own, and no test believes that it runs in a Slurm job.

The environment is changed on import, before ``forking`` records it.
"""

from __future__ import annotations

import os

from ringraft.pools.providers import catalog

REAL_ENDPOINTS = dict(catalog.ENDPOINTS)
NOWHERE = "http://127.0.0.1:0"
"""Nothing can listen on this port."""

for name in [name for name in os.environ if name.startswith(("SLURM_", "RINGRAFT_SCALING__"))]:
    del os.environ[name]
os.environ["SLURM_CONF"] = os.devnull


def replace_endpoints() -> None:
    catalog.ENDPOINTS.update(dict.fromkeys(catalog.ENDPOINTS, NOWHERE))
