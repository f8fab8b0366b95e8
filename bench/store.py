"""A worker's uploads and downloads beside a plain client of the same object store.

    python -m bench.store                   over a link of 200 Mbit/s to SeaweedFS; about a minute
    python -m bench.store --mbit 0          over loopback, where the CPU is the limit

The plain client is obstore with the credentials. Both move four files at a time. The worker also hashes each file, asks
the leader for URLs, and syncs and verifies what it downloads. The two alternate, and the median round is shown.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import os
import statistics
import tempfile
import time
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Final

from bench.cluster import Cluster
from chaos.live import object_store
from chaos.machine import machine_line
from ringraft.client import Client
from ringraft.data.files import Files
from ringraft.data.objects.access import Access
from ringraft.data.objects.transfers import StoreTransfers
from ringraft.data.store import Store
from ringraft.worker.files.staging import TRANSFERS_MAX

LOADS: Final = (("16 files of games, 3 MB", 16, 3_000_000), ("a model, 100 MB", 1, 100_000_000))
ROUNDS: Final = 3


async def timed(move: Callable[[str], Awaitable[object]], names: Sequence[str]) -> float:
    left, begun_s = iter(names), time.perf_counter()

    async def move_some() -> None:
        for name in left:
            await move(name)

    await asyncio.gather(*(move_some() for _ in range(TRANSFERS_MAX)))
    return time.perf_counter() - begun_s


async def one_round(worker: StoreTransfers, access: Access, count: int, size: int) -> list[float]:
    """Return the seconds of the plain upload, the worker's, the plain download and the worker's."""
    from obstore.store import S3Store

    plain = S3Store(
        access.bucket, prefix="plain", endpoint=access.endpoint or "", region=access.region,
        access_key_id=access.key_id, secret_access_key=access.secret_key, client_options={"allow_http": True},
    )  # fmt: skip
    disk = worker.files.store
    names = [disk.put([os.urandom(size)], size, "file").sha256 for _ in range(count)]

    async def download(name: str) -> None:
        with (disk.root / f"plain-{name}").open("wb") as file:
            async for chunk in (await plain.get_async(name)).stream(min_chunk_size=1 << 20):
                file.write(chunk)
        os.unlink(file.name)

    times = [await timed(lambda name: plain.put_async(name, disk.path(name)), names), await timed(worker.upload, names)]
    for name in names:
        disk.remove(name)
    return [*times, await timed(download, names), await timed(worker.fetch, names)]


async def transfers(directory: Path, endpoint: str) -> None:
    access = object_store.access(endpoint, "bench")
    await asyncio.to_thread((directory / "keys").write_text, access.as_file())
    settings = {"data.store": access.url, "data.store_endpoint": endpoint}
    async with Cluster(3, settings | {"data.store_credentials_file": f"{directory}/keys"}) as cluster:
        await cluster.wait_leader()
        async with Client(map(cluster.url, cluster.voters)) as client:
            files = Files(Store(directory / "worker", free_bytes_min=0))
            worker = StoreTransfers(
                files, client.session(), nodes=list, credential=lambda *_: {}, copies=3, is_durable=False,
                cluster=client, node_id="w1", ask_every_s=1.0,
            )  # fmt: skip
            await one_round(worker, access, 1, 1000)
            print(f"{'':36}{'plain MB/s':>12}{'worker MB/s':>13}{'ratio':>7}")
            for label, count, size in LOADS:
                rounds = [await one_round(worker, access, count, size) for _ in range(ROUNDS)]
                rates = [count * size / 1e6 / statistics.median(times) for times in zip(*rounds, strict=True)]
                for verb, (plain, own) in (("upload", rates[:2]), ("download", rates[2:])):
                    print(f"{f'{verb} {label}':36}{plain:12.1f}{own:13.1f}{own / plain:7.2f}")
            files.close()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--mbit", type=float, default=200.0, help="the link's speed in each direction; 0: no limit")
    arguments = parser.parse_args()
    print(machine_line())
    if object_store.find_weed() is None:
        parser.error(object_store.MISSING)
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ringraft-bench-")))
        endpoint = stack.enter_context(object_store.seaweedfs(directory / "store"))
        if arguments.mbit:
            endpoint = stack.enter_context(object_store.FaultyProxy(endpoint, arguments.mbit * 1e6 / 8)).endpoint
        asyncio.run(transfers(directory, endpoint))


if __name__ == "__main__":
    main()
