"""Keeps tests away from real providers, where a mistake would cost money.

In this process, the providers' addresses are replaced by one on loopback. A node in another process has no key except a
stand-in's, which the product sends to no real provider. ``sandbox.py`` hides the machine's Slurm and Kubernetes.
"""

from __future__ import annotations

from ringraft.pools.providers import catalog

REAL_ENDPOINTS = dict(catalog.ENDPOINTS)
NOWHERE = "http://127.0.0.1:0"
"""Nothing can listen on this port."""


def replace_endpoints() -> None:
    catalog.ENDPOINTS.update(dict.fromkeys(catalog.ENDPOINTS, NOWHERE))
