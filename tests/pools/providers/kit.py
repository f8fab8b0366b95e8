"""Opens providers against their stand-ins."""

from __future__ import annotations

from ringraft.pools.providers.base import Provider, Search, Start
from ringraft.pools.providers.catalog import open_provider
from ringraft.pools.providers.spec import spec_of

TOKEN = "rrj_0123456789abcdefghijklmnopqrstuv"
START = Start(f"env RINGRAFT_JOIN_TOKEN={TOKEN} true", (TOKEN,))
POOL = {"gpu": "RTX 4090", "price_max_per_hour": 0.45, "image": "pytorch/pytorch:2.8.0-cuda12.8-cudnn9-runtime"}


def provider_of(server, **fields) -> Provider:
    name = server.provider
    spec = spec_of({"provider": name, **POOL, **fields})
    return open_provider(spec, credentials={name: str(server.key_file)}, endpoints={name: server.url})


async def rent(provider, label="ours-1", start=START):
    return await provider.create((await provider.offers(Search()))[0], label, start)
