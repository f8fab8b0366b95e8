"""Opens the provider that a pool names."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from ringraft.pools.providers.base import Provider
from ringraft.pools.providers.rest import Api
from ringraft.pools.providers.runpod import RunPod
from ringraft.pools.providers.slurm import Slurm
from ringraft.pools.providers.spec import Spec
from ringraft.pools.providers.vast import Vast

ENDPOINTS: Final = {"vast": "https://console.vast.ai", "runpod": "https://api.runpod.io"}
TITLES: Final = {"vast": "Vast.ai", "runpod": "RunPod"}


def open_provider(spec: Spec, *, credentials: Mapping[str, str], endpoints: Mapping[str, str]) -> Provider:
    """Return the provider of ``spec``, given the settings of ``scaling``. The key is read at each call."""
    name = spec.provider
    if name == "slurm":
        return Slurm(spec)
    endpoint = endpoints.get(name, ENDPOINTS[name]).rstrip("/")
    api = Api(name, TITLES[name], endpoint, credentials.get(name), is_real=endpoint == ENDPOINTS[name])
    return Vast(spec, api) if name == "vast" else RunPod(spec, api)
