"""Drives Chromium over the DevTools protocol: opens pages, clicks, types, reads the DOM and records the console."""

from __future__ import annotations

import asyncio
import base64
import itertools
import json
import os
import shutil
import signal
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from tests.waiting import HANG_S, until

FLAGS = (
    # Tests run as root in containers, where Chromium's sandbox does not work.
    "--no-sandbox",
    "--disable-dev-shm-usage",
    "--disable-gpu",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-extensions",
    "--disable-sync",
    "--no-first-run",
    # Disable name resolution, so that only this machine can be reached.
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--remote-debugging-port=0",
)
POINT = """(selector, share) => {
    const area = document.querySelector(`${selector} .u-over`);
    if (!area?.clientWidth) return null;
    area.scrollIntoView({block: 'center'});
    const box = area.getBoundingClientRect();
    area.dispatchEvent(new MouseEvent('mouseenter'));
    area.dispatchEvent(new MouseEvent('mousemove', {clientX: box.x + share * box.width, clientY: box.y + 9}));
    const dot = area.querySelector('.u-cursor-pt:not(.u-off)')?.getBoundingClientRect();
    return dot && {x: dot.x + dot.width / 2, y: dot.y + dot.height / 2};
}"""
"""uPlot marks the point under the pointer with an element."""
chromium = shutil.which("chromium-headless-shell")
"""The whole browser also renders its own tabs and menus, which costs more than the pages do."""
needs_chromium = pytest.mark.skipif(chromium is None, reason="no browser (apt-get install chromium-headless-shell)")


class Page:
    """One browser tab. ``console`` collects its log messages and errors, and ``requests`` the requested URLs."""

    def __init__(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        self._socket = socket
        self._ids = itertools.count(1)
        self._waiting: dict[int, asyncio.Future[dict[str, Any]]] = {}
        self._session: str | None = None
        self.console: list[str] = []
        self.requests: list[str] = []

    async def listen(self) -> None:
        """Dispatch responses to their callers and record console and network events, until the socket closes."""
        async for message in self._socket:
            reply = json.loads(message.data)
            if "id" in reply:
                self._waiting.pop(reply["id"]).set_result(reply)
                continue
            event = reply["params"]
            match reply["method"]:
                case "Runtime.consoleAPICalled":
                    self.console.append(f"{event['type']}: {[one.get('value') for one in event['args']]}")
                case "Runtime.exceptionThrown":
                    self.console.append(f"exception: {event['exceptionDetails']}")
                case "Log.entryAdded":
                    self.console.append(
                        f"{event['entry']['level']}: {event['entry']['text']} {event['entry'].get('url')}"
                    )
                case "Network.requestWillBeSent":
                    self.requests.append(event["request"]["url"])

    async def send(self, method: str, **params: Any) -> dict[str, Any]:
        """Send one DevTools command and return its result."""
        number = next(self._ids)
        answer = self._waiting[number] = asyncio.get_running_loop().create_future()
        session = {} if self._session is None else {"sessionId": self._session}
        await self._socket.send_json({"id": number, "method": method, "params": params, **session})
        async with asyncio.timeout(HANG_S):
            reply = await answer
        assert "error" not in reply, (method, reply)
        return dict(reply["result"])

    async def open(self, url: str) -> None:
        if self._session is None:
            target = await self.send("Target.createTarget", url="about:blank")
            attached = await self.send("Target.attachToTarget", targetId=target["targetId"], flatten=True)
            self._session = attached["sessionId"]
            for domain in ("Page", "Runtime", "Log", "Network"):
                await self.send(f"{domain}.enable")
        reply = await self.send("Page.navigate", url=url)
        assert "errorText" not in reply, (url, reply)
        # The navigation is acknowledged before the page has loaded.
        await self.until(f"location.href.startsWith({json.dumps(url)}) && document.readyState === 'complete'")

    async def evaluate(self, expression: str) -> Any:
        """Evaluate a JavaScript expression in the page and return its value."""
        found = await self.send("Runtime.evaluate", expression=expression, returnByValue=True, awaitPromise=True)
        assert "exceptionDetails" not in found, (expression, found)
        return found["result"].get("value")

    async def text(self, selector: str) -> str:
        """Return the visible text of the first element that matches, or an empty string."""
        return str(await self.evaluate(f"document.querySelector({json.dumps(selector)})?.innerText ?? ''"))

    async def until(self, expression: str) -> Any:
        """Wait until ``expression`` is truthy and return its value. On a timeout, fail with the page's text."""
        try:
            return await until(lambda: self.evaluate(expression), poll_s=0.05)
        except AssertionError as error:
            shown = await self.text("body")
            raise AssertionError(f"{expression} did not come true; console {self.console}; page:\n{shown}") from error

    async def shows(self, selector: str, text: str) -> None:
        """Wait until the element has this text."""
        await self.until(f"document.querySelector({json.dumps(selector)})?.innerText.includes({json.dumps(text)})")

    async def column(self, selector: str) -> list[str]:
        """The text of each element that matches."""
        return list(
            await self.evaluate(f"[...document.querySelectorAll({json.dumps(selector)})].map(e => e.innerText)")
        )

    async def loaded(self) -> None:
        """Wait until the dashboard shows the page of the current address."""
        await self.until("document.querySelector('main')?.ariaBusy === 'false'")

    async def go(self, fragment: str) -> None:
        await self.evaluate(
            f"location.hash === {json.dumps(fragment)} || new Promise(resolve => {{"
            " addEventListener('hashchange', () => resolve(), {once: true});"
            f" location.hash = {json.dumps(fragment)} }})"
        )
        await self.loaded()

    async def reload(self) -> None:
        await self.evaluate("window.isOld = true")
        await self.send("Page.reload")
        await self.until("!window.isOld && document.querySelector('main')?.ariaBusy === 'false'")

    async def click(self, selector: str) -> None:
        """Click the centre of the first element that matches, with real mouse events."""
        found = json.dumps(selector)
        await self.until(f"document.querySelector({found}) !== null")
        box = await self.evaluate(
            f"(() => {{ const node = document.querySelector({found}); node.scrollIntoView({{block: 'center'}});"
            " const box = node.getBoundingClientRect();"
            " return {x: box.x + box.width / 2, y: box.y + box.height / 2} })()"
        )
        await self.click_at(box)

    async def click_at(self, place: Mapping[str, float]) -> None:
        for kind in ("mousePressed", "mouseReleased"):
            await self.send("Input.dispatchMouseEvent", type=kind, button="left", clickCount=1, **place)

    async def point(self, selector: str, share: float) -> dict[str, float]:
        """Return where a chart draws the point that is nearest to this share of its width."""
        return dict(await self.until(f"({POINT})({json.dumps(selector)}, {share})"))

    async def type(self, selector: str, text: str) -> None:
        """Replace the content of an input field with ``text``."""
        await self.evaluate(
            f"(node => {{ node.focus(); node.value = '' }})(document.querySelector({json.dumps(selector)}))"
        )
        await self.send("Input.insertText", text=text)

    async def press(self, key: str) -> None:
        codes = {"Tab": 9, "Enter": 13, "Escape": 27, "Home": 36, "ArrowLeft": 37, "/": 191}
        pressed: Mapping[str, Any] = {"key": key, "code": key, "windowsVirtualKeyCode": codes[key]}
        more = {"text": "\r"} if key == "Enter" else {}
        await self.send("Input.dispatchKeyEvent", type="keyDown", **pressed, **more)
        await self.send("Input.dispatchKeyEvent", type="keyUp", **pressed)

    async def width(self, pixels: int) -> None:
        await self.send(
            "Emulation.setDeviceMetricsOverride", width=pixels, height=900, deviceScaleFactor=1, mobile=pixels < 600
        )

    async def scheme(self, name: str) -> None:
        """Emulate the system's colour scheme: ``light`` or ``dark``."""
        await self.send("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": name}])

    async def unlabelled_controls(self) -> list[str]:
        """Return the roles of the controls that have no accessible name for a screen reader."""
        tree = await self.send("Accessibility.getFullAXTree")
        controls = {"button", "textbox", "searchbox", "combobox", "checkbox", "link", "dialog", "region", "meter"}
        return [
            node["role"]["value"]
            for node in tree["nodes"]
            if not node["ignored"] and node["role"]["value"] in controls and not node.get("name", {}).get("value")
        ]

    async def screenshot(self, path: Path) -> None:
        """Save a screenshot of the whole page."""
        shot = await self.send("Page.captureScreenshot", captureBeyondViewport=True)
        await asyncio.to_thread(path.write_bytes, base64.b64decode(shot["data"]))


@asynccontextmanager
async def browser(directory: Path) -> AsyncIterator[Page]:
    """Start a new Chromium and yield its only tab."""
    assert chromium is not None
    profile = directory / "chromium"
    process = await asyncio.create_subprocess_exec(
        chromium, *FLAGS, f"--user-data-dir={profile}", "about:blank",
        stdout=asyncio.subprocess.DEVNULL, stderr=asyncio.subprocess.DEVNULL, start_new_session=True,
    )  # fmt: skip
    try:
        port, path = await _address(profile / "DevToolsActivePort")
        async with (
            aiohttp.ClientSession() as session,
            session.ws_connect(f"http://127.0.0.1:{port}{path}", max_msg_size=0) as socket,
        ):
            page = Page(socket)
            listening = asyncio.create_task(page.listen())
            try:
                yield page
            finally:
                listening.cancel()
    finally:
        # Chromium runs in its own session, so this kills its child processes too.
        os.killpg(process.pid, signal.SIGKILL)
        await process.wait()


async def _address(file: Path) -> tuple[str, str]:
    """Wait until Chromium has written its DevTools port and path to ``file``, and return them."""
    lines = await until(lambda: len(found := _lines(file)) >= 2 and found)
    return lines[0], lines[1]


def _lines(file: Path) -> list[str]:
    return file.read_text().splitlines() if file.exists() else []
