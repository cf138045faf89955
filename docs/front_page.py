"""Run `make demo`, and write its output into its folder's README.

    python -m docs.front_page

With Chromium installed, this also takes the screenshot service-page.png. It starts Ray, so run it on an idle machine.
"""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

from docs.examples import DOCS, update_output

ROOT = DOCS.parent
README = ROOT / "README.md"
DIGITS = ROOT / "deployments" / "digits"
DIGITS_README = DIGITS / "README.md"
SCREENSHOT = DOCS / "service-page.png"

DEMO_COMMAND = "make demo"
WINDOW = "1085,750"
TRAFFIC_S = 15
"""How long the simulated service runs before its screenshot."""
COMMAND_AND_OUTPUT = re.compile(r"^\$ (.*)\n((?:(?!\$ |```).*\n)*)", flags=re.MULTILINE)


def shown_outputs(page: Path) -> dict[str, str]:
    """Return the output that a page shows below each command of its console blocks."""
    return dict(COMMAND_AND_OUTPUT.findall(page.read_text(encoding="utf-8")))


def write_outputs(page: Path, printed: dict[str, str]) -> None:
    """Replace the output that a page shows below each command, and keep its omissions."""

    def updated(match: re.Match[str]) -> str:
        command, shown = match.groups()
        return f"$ {command}\n{update_output(shown, printed[command])}" if shown else match[0]

    page.write_text(COMMAND_AND_OUTPUT.sub(updated, page.read_text(encoding="utf-8")), encoding="utf-8")


def run_demo(folder: Path) -> str:
    """Run an example's demo, and return its output."""
    command = [sys.executable, str(folder / "demo.py")]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout


def take_screenshot(chromium: str) -> None:
    """Simulate the demo's service, and save a screenshot of its dashboard."""
    command = [sys.executable, "-u", "-m", "coe", "simulate", str(DIGITS), "--page"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as service:
        assert service.stdout is not None
        try:
            url = next(address[0] for line in service.stdout if (address := re.search(r"http://\S+", line)))
            time.sleep(TRAFFIC_S)

            # Chromium's sandbox does not start for root. The page is our own.
            options = ["--headless", "--no-sandbox", "--hide-scrollbars", "--virtual-time-budget=2000"]
            options += [f"--window-size={WINDOW}", f"--screenshot={SCREENSHOT}"]
            subprocess.run([chromium, *options, url], check=True, capture_output=True, timeout=120)
        finally:
            service.terminate()


def renew_digits() -> None:
    """Renew the output of `make demo`, and the screenshot of its dashboard."""
    write_outputs(DIGITS_README, {DEMO_COMMAND: run_demo(DIGITS)})

    if chromium := shutil.which("chromium"):
        take_screenshot(chromium)
    else:
        print(f"{SCREENSHOT.name} is unchanged, because chromium is not installed")


if __name__ == "__main__":
    renew_digits()
