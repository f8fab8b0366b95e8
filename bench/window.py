"""How long a new trainer needs for a window of small files, over a distant link.

    python -m bench.window                  37,000 files of 70 kB at 80 ms and 200 Mbit/s; 3 minutes and 6 GB of disk
    python -m bench.window --files 2000

A real voter serves the files, and the worker's own code fetches, verifies, syncs and places them. A proxy on loopback
delays every byte and each new connection, and all connections share its rate. It loses no packets.
Its connections have no slow start.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import hashlib
import json
import os
import secrets
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import aiohttp

from bench.cluster import plan_nodes
from chaos.machine import machine_line
from ringraft.base.address import split_address
from ringraft.client import Client
from ringraft.client.small_files import SMALL_FILE_BYTES_MAX
from ringraft.data.download import Peer
from ringraft.data.files import Files
from ringraft.data.store import NAMES, Store
from ringraft.data.transfer import Transfers
from ringraft.responses.training import Window
from ringraft.responses.work import ItemDataset
from ringraft.worker.files.staging import Staging
from ringraft.worker.files.window import Listing, Windows

READ_BYTES = 1 << 18


class Link:
    """A TCP proxy to ``address`` with a delay and a rate."""

    def __init__(self, address: str, rtt_s: float, bytes_per_s: float) -> None:
        self._address, self._rtt_s, self._bytes_per_s = address, rtt_s, bytes_per_s
        self._busy_until_s = {"up": 0.0, "down": 0.0}

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await asyncio.sleep(self._rtt_s)
        far_reader, far_writer = await asyncio.open_connection(*split_address(self._address))
        await asyncio.gather(self._carry(reader, far_writer, "up"), self._carry(far_reader, writer, "down"))

    async def _carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, direction: str) -> None:
        loop = asyncio.get_running_loop()
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            while data := await reader.read(READ_BYTES):
                sent_s = max(loop.time(), self._busy_until_s[direction]) + len(data) / self._bytes_per_s
                self._busy_until_s[direction] = sent_s
                loop.call_at(sent_s + self._rtt_s / 2, writer.write, data)


def write_files(store: Store, count: int, size_bytes: int) -> list[str]:
    """Put files straight into a voter's store, and return their hashes."""
    names, content = [], os.urandom(size_bytes - 8)
    (store.root / NAMES).mkdir(exist_ok=True)
    for number in range(count):
        data = number.to_bytes(8) + content
        names.append(sha256 := hashlib.sha256(data).hexdigest())
        store.path(sha256).parent.mkdir(exist_ok=True)
        store.path(sha256).write_bytes(data)
        (store.root / NAMES / sha256).write_text(f"{number}.npz")
    os.sync()
    return names


async def measure(directory: Path, options: argparse.Namespace) -> dict[str, Any]:
    (secret := directory / "secret").touch(0o600)
    secret.write_text(token := secrets.token_hex(24))
    cluster, bytes_per_s = plan_nodes(directory, 1, 0, secret, {}), options.mbit * 1e6 / 8
    connector = aiohttp.TCPConnector(limit=0)
    async with cluster.running(), Client(cluster.urls) as client, aiohttp.ClientSession(connector=connector) as session:
        (voter,) = cluster.voters
        names = write_files(Store(voter.directory / "files"), options.files, options.bytes)
        link = Link(voter.address, options.rtt_ms / 1000, bytes_per_s)
        proxy = await asyncio.start_server(link.serve, "127.0.0.1", 0)
        peer = Peer(f"http://127.0.0.1:{proxy.sockets[0].getsockname()[1]}")
        files, headers = Files(Store(directory / "trainer")), {"Authorization": f"Bearer {token}"}
        files.act_as_cache()
        transfers = Transfers(
            files, session, nodes=lambda: [peer], credential=lambda *_: headers, copies=1, is_durable=False
        )
        windows = Windows(Staging(files, transfers), client, "trainer")
        listing = Listing(
            [(name, time_ms) for time_ms, name in enumerate(names)], (), dict.fromkeys(names, options.bytes)
        )
        count = len(names)
        window = Window(
            items=count,
            games=count,
            rows=0,
            files=count,
            bytes=count * options.bytes,
            born=1,
            first=0,
            end=count,
            total_games=count,
            total_rows=0,
        )
        dataset = ItemDataset(dataset="go_2p", name=None, window=window)
        with contextlib.closing(proxy), contextlib.closing(files), contextlib.ExitStack() as until:
            begun_s, begun_cpu_s = time.monotonic(), time.process_time()
            missing = await windows.stage(dataset, directory / "run", None, lambda _: None, until, listing)
            took_s, cpu_s = time.monotonic() - begun_s, time.process_time() - begun_cpu_s
    if missing:
        raise SystemExit(f"{len(missing)} files did not arrive")
    bytes_s = options.files * options.bytes / bytes_per_s
    return {"took_s": took_s, "cpu_s": cpu_s, "bytes_s": bytes_s, "ratio": took_s / bytes_s, "load": os.getloadavg()[0]}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--files", type=int, default=37_000)
    parser.add_argument("--bytes", type=int, default=70_000, help="of each file")
    parser.add_argument("--rtt-ms", type=float, default=80)
    parser.add_argument("--mbit", type=float, default=200)
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    if min(options.files, options.rtt_ms, options.mbit) <= 0 or not 8 <= options.bytes <= SMALL_FILE_BYTES_MAX:
        parser.error(f"each number must be above 0, and --bytes from 8 to {SMALL_FILE_BYTES_MAX}")
    with tempfile.TemporaryDirectory(prefix="ringraft-bench-") as directory:
        figures = asyncio.run(measure(Path(directory), options))
        show(figures, options)  # Deleting the files can take minutes.
        sys.stdout.flush()


def show(figures: dict[str, Any], options: argparse.Namespace) -> None:
    if options.json:
        print(json.dumps({"machine": machine_line(), **vars(options), **figures}))
        return
    print(f"{machine_line()}, load {figures['load']:.1f}")
    took = f"{options.files:,} files in {figures['took_s']:.1f} s"
    print(f"{took}: {figures['ratio']:.2f} times the {figures['bytes_s']:.1f} s that their bytes need")


if __name__ == "__main__":
    main()
