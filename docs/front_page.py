"""Run the demo, and renew the excerpts and the screenshot that show it.

    python -m docs.front_page

This writes the output of `make demo` into its folder's README, and its report into cost-reports.md.
With Chromium installed, it also takes the screenshot service-page.png. It starts Ray, so run it on an idle machine.
"""

from __future__ import annotations

import contextlib
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

from docs.examples import DOCS, run_command, update_output

ROOT = DOCS.parent
PROJECT = ROOT / "deployments" / "digits"
README = PROJECT / "README.md"
COST_REPORTS = DOCS / "cost-reports.md"
SCREENSHOT = DOCS / "service-page.png"

DEMO_COMMAND = "make demo"
REPORT_COMMAND = "coe report deployments/digits --bench"
WINDOW = "1085,604"
TRAFFIC_S = 15
"""How long the simulated service runs before its screenshot."""


def _find_output(text: str, command: str) -> re.Match[str]:
    block = re.search(rf"^```console\n\$ {re.escape(command)}\n(.*?)^```$", text, flags=re.MULTILINE | re.DOTALL)
    if block is None:
        raise ValueError(f"no console block shows `{command}`")
    return block


def shown_output(page: Path, command: str) -> str:
    """Return the output that a page shows below a command."""
    return _find_output(page.read_text(encoding="utf-8"), command)[1]


def write_output(page: Path, command: str, printed: str) -> None:
    """Replace the output that a page shows below a command, and keep its omissions."""
    text = page.read_text(encoding="utf-8")
    block = _find_output(text, command)
    updated = text[: block.start(1)] + update_output(block[1], printed) + text[block.end(1) :]
    page.write_text(updated, encoding="utf-8")


def take_screenshot(chromium: str) -> None:
    """Simulate the demo's service, and save a screenshot of its dashboard."""
    command = [sys.executable, "-u", "-m", "coe", "simulate", str(PROJECT), "--page"]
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


def main() -> None:
    """Renew everything."""
    demo = subprocess.run([sys.executable, PROJECT / "demo.py"], stdout=subprocess.PIPE, text=True, check=True)
    write_output(README, DEMO_COMMAND, demo.stdout)

    with contextlib.chdir(ROOT):
        write_output(COST_REPORTS, REPORT_COMMAND, run_command(REPORT_COMMAND))

    if chromium := shutil.which("chromium"):
        take_screenshot(chromium)
    else:
        print(f"{SCREENSHOT.name} is unchanged, because chromium is not installed")


if __name__ == "__main__":
    main()
