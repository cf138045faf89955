"""A headless browser that shows a page at a width, light or dark, and says what it makes of it.

    with browser() as look:
        seen = look("http://127.0.0.1:8000/", width=390, dark=True)

Skips the test where no browser is installed. It is driven by Chromium's own protocol: a window cannot be as narrow as a phone.
"""

from __future__ import annotations

import asyncio
import base64
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import AsyncExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from tests.support.tiers import require_marker

NAMES = ("chromium", "chromium-browser", "google-chrome", "chrome")
FLAGS = (
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--disable-dev-shm-usage",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-first-run",
    "--hide-scrollbars",
    "--remote-debugging-port=0",
)
CUT_OFF = """
(() => {
  const scrolls = node => { for (let p = node.parentElement; p; p = p.parentElement)
    if (["auto", "scroll"].includes(getComputedStyle(p).overflowX)) return true; return false; };
  const beyond = [...document.body.querySelectorAll("*")].filter(node => node.getClientRects().length
    && node.getBoundingClientRect().right > document.documentElement.clientWidth + 1 && !scrolls(node));
  const hidden = [...document.querySelectorAll(".scroll")].filter(node => node.scrollWidth > node.clientWidth + 1);
  return [...beyond, ...hidden].map(node => node.tagName.toLowerCase() + " " + node.textContent.trim().slice(0, 60));
})()
"""
"""Names what stands beyond the right edge, and tables that must be scrolled to be read."""
BY_ID = """
Object.fromEntries([...document.querySelectorAll("[id]")].filter(node => node.innerText?.trim() && node.getClientRects().length)
  .map(node => [node.id, node.innerText.replace(/\\s+/g, " ").trim()]))
"""
FAINT = """
(() => {
  const numbers = colour => colour.match(/[\\d.]+/g).map(Number);
  const linear = x => x <= .04045 ? x / 12.92 : ((x + .055) / 1.055) ** 2.4;
  const light = colour => numbers(colour).slice(0, 3).reduce((sum, x, i) => sum + linear(x / 255) * [.2126, .7152, .0722][i], 0);
  const behind = node => {
    const colour = node ? getComputedStyle(node).backgroundColor : "rgb(255, 255, 255)";
    return (numbers(colour)[3] ?? 1) > 0 ? colour : behind(node.parentElement);
  };
  const isFaint = node => {
    const {fill, color} = getComputedStyle(node), box = node.closest("g")?.querySelector("rect");  // of a picture
    const text = light(node.ownerSVGElement ? fill : color), page = light(box ? getComputedStyle(box).fill : behind(node));
    return (Math.max(text, page) + .05) / (Math.min(text, page) + .05) < 4.5;
  };
  return [...document.body.querySelectorAll("*")].filter(node => node.getClientRects().length && !node.closest(":disabled")
    && [...node.childNodes].some(kid => kid.nodeType === 3 && kid.data.trim()) && isFaint(node))
    .map(node => node.tagName.toLowerCase() + " " + node.textContent.trim().slice(0, 60));
})()
"""
"""Names texts with less contrast to their background than 4.5:1."""


@dataclass(frozen=True)
class Seen:
    """The visible content of a page."""

    title: str
    found: dict[str, str]
    """The text of every visible element with an id."""
    cut_off: tuple[str, ...]
    faint: tuple[str, ...]
    complaints: tuple[str, ...]
    """Errors of the page's own."""
    png: bytes = b""
    """The whole page as a picture, where that was asked for."""


class Tab:
    """One page, in which a test can take several steps."""

    def __init__(self, runner: asyncio.Runner, socket: aiohttp.ClientWebSocketResponse) -> None:
        self._runner = runner
        self._socket = socket
        self._sent = 0
        self._complaints: list[str] = []

    def ask(self, method: str, **given: Any) -> Any:
        """Call a method of Chromium's protocol."""
        return self._runner.run(self._ask(method, given))

    async def _ask(self, method: str, given: dict[str, Any]) -> Any:
        self._sent += 1
        await self._socket.send_json({"id": self._sent, "method": method, "params": given})
        while True:
            told = await self._socket.receive_json(timeout=60)
            if told.get("method") == "Runtime.exceptionThrown":
                self._complaints.append(str(told["params"]["exceptionDetails"]))
            if told.get("method") == "Log.entryAdded":
                entry = told["params"]["entry"]
                if entry["level"] == "error" and not entry.get("url", "").endswith("/favicon.ico"):
                    self._complaints.append(entry["text"])

            if told.get("id") == self._sent:
                is_navigating = "navigated" in str(told.get("error")) or "context" in str(told.get("error"))
                assert "error" not in told or is_navigating, told["error"]
                return told.get("result", {})

    def run(self, script: str) -> Any:
        """Return the value of a JavaScript expression."""
        return self.ask("Runtime.evaluate", expression=script, returnByValue=True).get("result", {}).get("value")

    def wait(self, until: str = "true") -> None:
        """Wait until the page has loaded, and a JavaScript expression is true."""
        deadline_s = time.monotonic() + 60
        while not self.run(f"document.readyState === 'complete' && location.href !== 'about:blank' && !!({until})"):
            assert time.monotonic() < deadline_s, f"not true within a minute: {until}; {self._complaints}"
            time.sleep(0.05)

    def reload(self, until: str = "true") -> None:
        """Load the page again, and wait as `wait` does."""
        self.run("window.isOld = true, location.reload()")
        self.wait(f"!window.isOld && ({until})")

    def seen(self, until: str = "true", *, picture: bool = False) -> Seen:
        """Wait as `wait` does, and return what the page shows."""
        self.wait(until)
        title, found = self.run("document.title"), self.run(BY_ID)
        cut_off, faint = self.run(CUT_OFF), self.run(FAINT)

        png = b""
        if picture:
            png = base64.b64decode(self.ask("Page.captureScreenshot", format="png", captureBeyondViewport=True)["data"])
        return Seen(title, found, tuple(cut_off), tuple(faint), tuple(self._complaints), png)


class Look:
    """A running browser. Calling it shows a page once, and `tab` keeps one open."""

    def __init__(self, port: int) -> None:
        self._at = f"http://127.0.0.1:{port}/json"

    def __call__(
        self, url: str, *, width: int = 1280, dark: bool = False, until: str = "true", picture: bool = False
    ) -> Seen:
        """Return what a page shows, once the JavaScript expression `until` is true."""
        with self.tab(url, width=width, dark=dark) as tab:
            return tab.seen(until, picture=picture)

    @contextmanager
    def tab(self, url: str, *, width: int = 1280, dark: bool = False) -> Iterator[Tab]:
        """Open a page."""
        with asyncio.Runner() as runner:
            stack = AsyncExitStack()
            try:
                tab = Tab(runner, runner.run(self._connect(stack)))
                tab.ask("Runtime.enable")
                tab.ask("Log.enable")
                tab.ask(
                    "Emulation.setDeviceMetricsOverride", width=width, height=900, deviceScaleFactor=1, mobile=False
                )
                scheme = {"name": "prefers-color-scheme", "value": "dark" if dark else "light"}
                tab.ask("Emulation.setEmulatedMedia", features=[scheme])
                tab.ask("Page.navigate", url=url)
                yield tab
            finally:
                runner.run(stack.aclose())

    async def _connect(self, stack: AsyncExitStack) -> aiohttp.ClientWebSocketResponse:
        http = await stack.enter_async_context(aiohttp.ClientSession())
        async with http.put(f"{self._at}/new?about:blank") as response:
            target = await response.json(content_type=None)

        async def close() -> None:
            async with http.get(f"{self._at}/close/{target['id']}"):
                pass

        stack.push_async_callback(close)
        return await stack.enter_async_context(http.ws_connect(target["webSocketDebuggerUrl"], max_msg_size=0))


@contextmanager
def browser() -> Iterator[Look]:
    """Start a browser."""
    require_marker("system")
    found = next((path for name in NAMES if (path := shutil.which(name))), None)
    if found is None:
        pytest.skip(f"no browser is installed: looked for {', '.join(NAMES)}")
    as_root = ("--no-sandbox",) if os.geteuid() == 0 else ()
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        command = [found, *FLAGS, *as_root, f"--user-data-dir={folder}", "about:blank"]
        process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        try:
            yield Look(_port(Path(folder)))
        finally:
            process.terminate()
            process.wait(20)


def _port(folder: Path) -> int:
    deadline_s = time.monotonic() + 60
    while time.monotonic() < deadline_s:
        path = folder / "DevToolsActivePort"
        if path.exists() and (lines := path.read_text().split()):
            return int(lines[0])
        time.sleep(0.02)
    raise TimeoutError("the browser did not start within a minute")
