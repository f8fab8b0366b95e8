"""``ringraft dashboard``: opens the dashboard in a browser, signed in."""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING

import click

from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import echo_err, printed, render
from ringraft.client.admin import Admin
from ringraft.client.nodes import Nodes

if TYPE_CHECKING:
    from ringraft.client import Client

CLOSE_S = 0.2
"""Time that open streams get when the command ends."""


@click.command()
@click.option("--port", type=click.IntRange(0, 65535), default=0, help="Local port to listen on. Default: a free one.")
@click.option("--no-open", is_flag=True, help="Only print the address; start no browser.")
@cluster_command
async def dashboard(target: Target, port: int, no_open: bool) -> None:
    """Open the dashboard in a browser, signed in.

    The command serves the page on a local port until Ctrl-C, and adds your credential to each request. The browser
    needs neither a token nor the cluster's certificate authority.

    \b
    Examples:
      ringraft dashboard
      ringraft dashboard --no-open --port 8800
    """
    import asyncio
    import signal

    from aiohttp import web

    from ringraft.cli.dashboard.proxy import Proxy, open_session
    from ringraft.client.connector import LifoConnector

    user = await Admin(target.client).whoami()
    addresses, tls = await _addresses(target.client), target.client.tls()
    stopped = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, stopped.set)
    async with open_session(LifoConnector(ssl=tls or True)) as session:
        proxy = Proxy(session, addresses, target.token)
        server = web.Server(proxy.serve, access_log=None, handler_cancellation=True)
        runner = web.ServerRunner(server, shutdown_timeout=CLOSE_S)
        await runner.setup()
        try:
            try:
                await web.TCPSite(runner, "127.0.0.1", port).start()
            except OSError as error:
                why = os.strerror(error.errno or 0)
                raise CommandFailed(ExitCode.USAGE, f"--port {port}: {why}; choose another, or leave it out") from None
            port = runner.addresses[0][1]
            url = f"http://127.0.0.1:{port}/?key={proxy.key}"
            told = f"the dashboard is signed in with the role {user['role']}; Ctrl-C stops it"
            render({"url": url, "port": port, "name": user["name"], "role": user["role"]}, printed(url), told)
            if not no_open:
                _open_browser(f"http://127.0.0.1:{port}/?key={proxy.new_browser_key()}", port)
            await stopped.wait()
        finally:
            await runner.cleanup()


async def _addresses(client: Client) -> list[str]:
    """Return the given addresses. With TLS, which proves who answers, the other voters follow them."""
    voters = (await Nodes(client).status())["voters"] if client.tls() is not None else []
    others = [url for voter in voters if (url := voter["url"] or "").startswith("https://")]
    return list(dict.fromkeys((*client.addresses, *others)))


def _open_browser(url: str, port: int) -> None:
    import threading
    import webbrowser

    from ringraft.config import inherited_environment

    # Without a display Python would start a text browser, which cannot run the page.
    has_display = sys.platform == "darwin" or {"DISPLAY", "WAYLAND_DISPLAY", "BROWSER"} & inherited_environment().keys()

    def start() -> None:
        if not (has_display and webbrowser.open(url)):
            echo_err(f"no browser was found; open the address above (over SSH, add: -L {port}:127.0.0.1:{port})")

    # Some browsers' commands return only when their window closes.
    threading.Thread(target=start, daemon=True).start()
