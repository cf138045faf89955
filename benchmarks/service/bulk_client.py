"""Measure a small client's latency while another client sends bulk requests of rows, texts, documents or images.

    python -m benchmarks.service.bulk_client [--seconds 30] [--only KIND ...] [--json OUT]

Each kind of input has a project with two tiers, planned for 40 queries/s and a p99 of 1 s. A fifth of the items
escalate. The models sleep for their stated time, which grows with a text's length, and images are really decoded.
The small client sends single items at half the planned load: first alone, and then beside the bulk client, which sends
one request after another:

rows, texts  1,000 items, the default `max_items`.
documents    500 texts of 2,000 characters, the most characters that a request is sized for. The plan saw none so long.
images       80 PNG files of 12 megapixels, just below the limit on one replica's decoding time.
"""

from __future__ import annotations

import argparse
import base64
import io
import json
import math
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import httpx
import numpy as np
import yaml
from PIL import Image

import coe
from benchmarks.figures import publish
from coe.io.web.load import Post, open_loop

SLO_S = 1.0
PLANNED_PER_S = 40
DATA_ROWS = 1000
ITEMS_PER_ESCALATION = 5
TEXT_CHARS = 100
IMAGE_SIDE = 32
BULK_REQUESTS = {"rows": (1000, 0), "texts": (1000, TEXT_CHARS), "documents": (500, 2000), "images": (80, 3464)}
"""The number of items, and their characters or pixels per side."""

MODELS = f"""
import os
import time

import numpy as np


def read(item):
    if hasattr(item, "getpixel"):
        return item.getpixel((0, 0))[0] > 127, 1
    if isinstance(item[0], str):
        return item[0].startswith("hard"), len(item[0]) / {TEXT_CHARS}
    return item[0] > 0.5, 1


def predict(items, item_s, if_hard):
    is_hard, work = zip(*map(read, items))
    if "RAY_JOB_ID" in os.environ:
        time.sleep(item_s * sum(work))
    return np.array([if_hard if hard else [0.99, 0.01] for hard in is_hard])


def small(items):
    return predict(items, 0.0005, [0.6, 0.4])


def large(items):
    return predict(items, 0.02, [0.01, 0.99])
"""


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=30.0, help="duration of the load beside the bulk client")
    parser.add_argument("--only", nargs="+", choices=BULK_REQUESTS, default=list(BULK_REQUESTS))
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    rows = []
    for kind in args.only:
        with TemporaryDirectory(prefix="coe-bulk-") as folder:
            write_project(Path(folder), kind)
            project = coe.open(folder)
            try:
                rows.append(measure(project.up().url, kind, args.seconds))
            finally:
                project.down()
        print(rows[-1], flush=True)

    publish("bulk client", rows, args.json)


def make_item(kind: str, number: int, size: int = 0) -> Any:
    """Return an item as clients send it in JSON. By default, it has the size of the project's data."""
    is_hard = number % ITEMS_PER_ESCALATION == 0
    if kind == "rows":
        return [float(is_hard), math.sin(number)]
    if kind != "images":
        return f"{'hard' if is_hard else 'easy'} {number} {'word ' * 400}"[: size or TEXT_CHARS]

    side = size or IMAGE_SIDE + number % 2
    file = io.BytesIO()
    Image.new("RGB", (side, side), (255 * is_hard, *divmod(number, 256))).save(file, "PNG")
    return base64.b64encode(file.getvalue()).decode()


def write_project(folder: Path, kind: str) -> None:
    """Write a project for this machine."""
    items = [make_item(kind, number) for number in range(DATA_ROWS)]
    if kind == "rows":
        lines = ["hard,value", *(f"{hard},{value}" for hard, value in items)]
    elif kind == "images":
        lines = ["image", *(f"{number}.png" for number in range(DATA_ROWS))]
        for name, item in zip(lines[1:], items, strict=True):
            (folder / name).write_bytes(base64.b64decode(item))
    else:
        lines = ["text", *items]

    module = f"{kind}_models"
    settings = {
        "models": {"small": f"{module}:small", "large": f"{module}:large"},
        "data": {"file": "data.csv", "classes": ["easy", "hard"]},
        "machines": "here",
        "cascade": [{"ask": ["small"], "answer_if": "confidence >= 0.9"}, "large"],
        "promise": {"differs": "at most 5% from large", "p99": f"{SLO_S} s", "load": f"{PLANNED_PER_S}/s"},
        "timings": {"small": {"core": {1: "1 ms", 16: "8 ms"}}, "large": {"core": {1: "21 ms", 16: "320 ms"}}},
    }
    (folder / "data.csv").write_text("\n".join(lines) + "\n")
    (folder / f"{module}.py").write_text(MODELS)
    (folder / "coe.yaml").write_text(yaml.safe_dump(settings))


def request_body(items: list[Any]) -> bytes:
    """Return the body of a request to `/predict`."""
    return json.dumps({"items": [{"input": item} for item in items]}).encode()


def is_answered(status: int, body: bytes) -> bool:
    """Return whether a reply has an answer for every item, and none is degraded."""
    return status == 200 and not any(answer["degraded"] for answer in json.loads(body)["answers"])


def send_singles(url: str, kind: str, seconds: float) -> np.ndarray:
    """Return the small client's latencies. That of a failed query or a degraded answer is infinite."""
    rate_per_s = PLANNED_PER_S / 2
    due_s = np.cumsum(np.random.default_rng(0).exponential(1 / rate_per_s, int(rate_per_s * seconds)))
    requests = [Post("/predict", request_body([make_item(kind, number)])) for number in range(100)]
    latencies_s = np.full(len(due_s), math.inf)

    def record(number: int, status: int, body: bytes, latency_s: float) -> None:
        if is_answered(status, body):
            latencies_s[number] = latency_s

    open_loop(url, cycle(requests), due_s, take=record)
    return latencies_s


def send_bulk(url: str, body: bytes, stop: threading.Event) -> Counter[str]:
    """Send one request after another until `stop` is set, and count their outcomes."""
    outcomes: Counter[str] = Counter()
    with httpx.Client(trust_env=False, timeout=300, headers={"content-type": "application/json"}) as client:
        while not stop.is_set():
            reply = client.post(f"{url}/predict", content=body)
            if is_answered(reply.status_code, reply.content):
                outcomes["answered"] += 1
            else:
                outcomes["degraded" if reply.is_success else f"with {reply.status_code}"] += 1
                time.sleep(SLO_S)
    return outcomes


def measure(url: str, kind: str, seconds: float) -> dict[str, Any]:
    """Return the figures of one kind of input."""
    count, size = BULK_REQUESTS[kind]
    distinct = [make_item(kind, number, size) for number in range(ITEMS_PER_ESCALATION)]
    body = request_body(distinct * (count // len(distinct)))
    alone_s = send_singles(url, kind, seconds / 4)
    if np.isinf(alone_s).all():
        raise SystemExit(f"the idle service answers no query of {kind}")

    stop = threading.Event()
    with ThreadPoolExecutor(1) as thread:
        bulk = thread.submit(send_bulk, url, body, stop)
        try:
            beside_s = send_singles(url, kind, seconds)
        finally:
            stop.set()

    return {
        "input": kind,
        "small queries": len(beside_s),
        "within the SLO": float(np.mean(beside_s <= SLO_S)),
        "p99, s": float(np.quantile(beside_s, 0.99, method="higher")),
        "p99 alone, s": float(np.quantile(alone_s, 0.99, method="higher")),
        "bulk requests": ", ".join(f"{times} {outcome}" for outcome, times in bulk.result().items()),
    }


if __name__ == "__main__":
    main()
