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
from collections.abc import Callable, Iterator
from contextlib import contextmanager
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


Look = Callable[..., Seen]


@contextmanager
def browser() -> Iterator[Look]:
    """`look(url, width=1280, dark=False, until="true", picture=False)`: until is JavaScript that is true once it is ready."""
    require_marker("system")
    found = next((path for name in NAMES if (path := shutil.which(name))), None)
    if found is None:
        pytest.skip(f"no browser is installed: looked for {', '.join(NAMES)}")
    as_root = ("--no-sandbox",) if os.geteuid() == 0 else ()
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        command = [found, *FLAGS, *as_root, f"--user-data-dir={folder}", "about:blank"]
        process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        try:
            port = _port(Path(folder))

            def look(
                url: str, *, width: int = 1280, dark: bool = False, until: str = "true", picture: bool = False
            ) -> Seen:
                return asyncio.run(_seen(port, url, width, dark, until, picture))

            yield look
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


async def _seen(port: int, url: str, width: int, dark: bool, until: str, picture: bool) -> Seen:
    at = f"http://127.0.0.1:{port}/json"
    async with aiohttp.ClientSession() as http:
        async with http.put(f"{at}/new?about:blank") as response:
            tab = await response.json(content_type=None)
        async with http.ws_connect(tab["webSocketDebuggerUrl"], max_msg_size=0) as socket:
            complaints: list[str] = []
            sent = 0

            async def ask(method: str, **given: Any) -> Any:
                nonlocal sent
                sent += 1
                await socket.send_json({"id": sent, "method": method, "params": given})
                while True:
                    told = await socket.receive_json(timeout=60)
                    if told.get("method") == "Runtime.exceptionThrown":
                        complaints.append(str(told["params"]["exceptionDetails"]))
                    if told.get("method") == "Log.entryAdded":
                        entry = told["params"]["entry"]
                        if entry["level"] == "error" and not entry.get("url", "").endswith("/favicon.ico"):
                            complaints.append(entry["text"])
                    if told.get("id") == sent:
                        assert "error" not in told, told["error"]
                        return told["result"]

            async def run(script: str) -> Any:
                return (await ask("Runtime.evaluate", expression=script, returnByValue=True))["result"].get("value")

            await ask("Runtime.enable")
            await ask("Log.enable")
            await ask("Emulation.setDeviceMetricsOverride", width=width, height=900, deviceScaleFactor=1, mobile=False)
            scheme = {"name": "prefers-color-scheme", "value": "dark" if dark else "light"}
            await ask("Emulation.setEmulatedMedia", features=[scheme])
            await ask("Page.navigate", url=url)
            deadline_s = time.monotonic() + 60
            while not await run(f"document.readyState === 'complete' && location.href !== 'about:blank' && ({until})"):
                assert time.monotonic() < deadline_s, f"{url} was not ready within a minute: {until}; {complaints}"
                await asyncio.sleep(0.05)
            title, found = await run("document.title"), await run(BY_ID)
            cut_off, faint = await run(CUT_OFF), await run(FAINT)
            png = b""
            if picture:
                shot = await ask("Page.captureScreenshot", format="png", captureBeyondViewport=True)
                png = base64.b64decode(shot["data"])
        async with http.get(f"{at}/close/{tab['id']}"):
            pass
    return Seen(title, found, tuple(cut_off), tuple(faint), tuple(complaints), png)
