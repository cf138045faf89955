"""Compare the bill of agents with prompt caching, sent directly and through `coe gateway`, and check the gateway's cost report.

    python -m benchmarks.gateway.agents [--requests 10000] [--rows 1 4]

Each row replays the same conversations twice against `tests.support.gateway.caching_provider`, eight at a time. A conversation is
a series of tool calls and a final reply in prose. The cheap models, gpt-5.4-mini and gpt-5.4-nano, are always right
unless the row says otherwise, so the savings are upper bounds. The error is the reported saving minus the real one, as
a share of the direct bill.

The exit code is 1 if the error exceeds 3%, or if a row without any cheap reply costs over 105% of the direct bill
after 1,500 requests or more.
The error is not checked in the row where caches expire: they expire on the provider's simulated clock, so the gateway
cannot see the pauses.
"""

from __future__ import annotations

import argparse
import http.client
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import orjson
import uvloop

from tests.support.gateway.agents import (
    CHEAP,
    LONG_RUN,
    ROWS,
    TOLERANCE,
    Row,
    direct_usd,
    models_of,
    replay,
)
from tests.support.gateway.caching_provider import PATHS, CachingProvider, Json
from tests.support.threaded_server import listening

MAX_SHARE_WITHOUT_SAVING, MIN_REQUESTS = 1.05, 1_500
COE = (sys.executable, "-c", "from coe.cli.main import main; main()")


@contextmanager
def client(row: Row, port: int) -> Iterator[Callable[[Json], Json]]:
    """A function that sends a request to the gateway."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)

    def ask(request: Json) -> Json:
        path = PATHS[row.protocol].partition("/v1")[2]
        connection.request("POST", f"/v1{path}", orjson.dumps(request), {"content-type": "application/json"})
        response = connection.getresponse()
        reply: Json = orjson.loads(response.read())
        if response.status != 200:
            raise RuntimeError(reply)
        return reply

    try:
        yield ask
    finally:
        connection.close()


@contextmanager
def gateway(row: Row, address: str, folder: Path) -> Iterator[int]:
    """A `coe gateway` process before the provider at an address: its port."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    seller = "anthropic" if row.protocol == "messages" else "openai"
    models = [(name, model, "openai") for name, model in CHEAP.items()] + [("large", row.model, seller)]
    lines = [f"  {name}: {{openai: {model}, at: 'http://{address}/{at}/v1'}}" for name, model, at in models]
    route = f"routes:\n  {row.model}: {{ask: [mini, nano], else: large{row.keys}}}"
    (folder / "coe.yaml").write_text("\n".join(["models:", *lines, route, f"service: {{port: {port}}}\n"]))
    with (
        (folder / "log.txt").open("w") as log,
        subprocess.Popen([*COE, "gateway"], cwd=folder, stdout=log, stderr=log) as process,
    ):
        try:
            while not _listens(port):
                if process.poll() is not None:
                    raise RuntimeError((folder / "log.txt").read_text())
                time.sleep(0.1)
            yield port
        finally:
            process.terminate()


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def through_gateway(row: Row, requests: int) -> tuple[float, Json]:
    """The provider's bill, and the month's totals in `coe report`."""
    provider = CachingProvider(models_of(row))
    with tempfile.TemporaryDirectory() as folder, listening(provider, run=uvloop.run) as address:
        with gateway(row, address, Path(folder)) as port, client(row, port) as ask:
            replay(row, requests, provider, ask)
            time.sleep(1.0)  # for the last comparisons
        report = subprocess.run([*COE, "report", "--json"], cwd=folder, capture_output=True, check=True).stdout
    return provider.usd, orjson.loads(report)["months"][-1]["total"]


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--requests", type=int, default=LONG_RUN, help="requests per row")
    parser.add_argument(
        "--rows", type=int, nargs="+", default=range(1, len(ROWS) + 1), help="row numbers, starting at 1"
    )
    asked, is_met = parser.parse_args(), True
    print(
        "| traffic | direct | through the gateway | share | cheap replies | saved | reported | error |\n"
        + "|---" * 8
        + "|"
    )
    for row in (ROWS[number - 1] for number in asked.rows):
        direct, (paid, total) = direct_usd(row, asked.requests), through_gateway(row, asked.requests)
        reported = total["alone"][0] - total["usd"]
        error = (reported - (direct - paid)) / direct
        is_met &= row.has_hidden_pauses or abs(error) <= TOLERANCE
        is_met &= asked.requests < MIN_REQUESTS or total["early"] > 0 or paid <= MAX_SHARE_WITHOUT_SAVING * direct
        shares = f"{paid / direct:.1%} | {total['early'] / total['requests']:.0%}"
        print(
            f"| {row.name} | ${direct:.2f} | ${paid:.2f} | {shares} | {direct - paid:+.2f} | {reported:+.2f} | {error:+.1%} |",
            flush=True,
        )
    sys.exit(not is_met)


if __name__ == "__main__":
    main()
