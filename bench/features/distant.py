"""A proxy on loopback that delays everything, as a distant cluster does. Unlike ``tc``, it needs no root."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import threading
from collections.abc import Iterator

from yarl import URL


@contextlib.contextmanager
def distant(url: str, round_trip_s: float) -> Iterator[str]:
    """Yield another URL for ``url``. A new connection takes one more round trip."""
    listener, is_closed, target = socket.create_server(("127.0.0.1", 0)), threading.Event(), URL(url)

    async def connect(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError, asyncio.CancelledError), contextlib.closing(writer):
            await asyncio.sleep(round_trip_s)
            answers, requests = await asyncio.open_connection(target.host, target.port)
            await asyncio.gather(_delay(reader, requests, round_trip_s / 2), _delay(answers, writer, round_trip_s / 2))

    async def serve() -> None:
        server = await asyncio.start_server(connect, sock=listener)
        await asyncio.to_thread(is_closed.wait)
        server.close()

    thread = threading.Thread(target=lambda: asyncio.run(serve()))
    thread.start()
    try:
        yield f"http://127.0.0.1:{listener.getsockname()[1]}"
    finally:
        is_closed.set()
        thread.join()


async def _delay(source: asyncio.StreamReader, target: asyncio.StreamWriter, delay_s: float) -> None:
    with contextlib.closing(target):
        while data := await source.read(1 << 20):
            asyncio.get_running_loop().call_later(delay_s, target.write, data)
        await asyncio.sleep(delay_s)
