"""A scenario that the releases' own examples lack: a served ensemble of image models, whose data is private."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from collections.abc import Mapping
from contextlib import chdir
from functools import partial
from pathlib import Path

import httpx
from comparison import Comparison
from facts import SECRET, Facts, json_facts, package_facts
from PIL import Image
from worker import run_checked

MODELS = """
import os
import time
import numpy as np

# The report has a start-up only if the router sees a model that is still loading.
if "RAY_RAYLET_PID" in os.environ:
    time.sleep(15)

def cheap(images):
    red = np.array([image.getpixel((0, 0))[0] for image in images]) / 255
    return np.stack([1 - red, red], axis=1)

def large(images):
    if os.path.exists(DOWN):
        raise RuntimeError("down")
    return cheap(images)
"""
SETTINGS = """
models: {left: "models:cheap", right: "models:cheap", large: "models:large"}
data: photos
machines: [aws/c7i.large]
cascade: [{ask: [left, right], answer_if: all agree and confidence >= 0.9}, large]
timings: {left: {core: {1: 5 ms}}, right: {core: {1: 5 ms}}, large: {core: {1: 200 ms}}}
promise: {accuracy: within 20% of large, p99: 10 s, load: 50/s}
service: {access: {anyone: true}, port: PORT}
"""
READ_ROUTES = ("/", "/healthz", "/readyz", "/plan", "/live.json", "/metrics", "/report", "/v2", "/v1/models", "/none")
FAILED_CALLS = 6


def compare_service(comparison: Comparison, root: Path) -> None:
    """Compare the project's plans, its cluster folders with and without `.coeignore`, and its responses."""
    folder = root / "shop"
    port = _write_project(folder)

    def compare(scenario: str, command: str) -> None:
        comparison.compare(scenario, command, root, partial(run_checked, command))

    with chdir(folder):
        compare("photos", "coe plan --json")
        compare("photos", "coe plan --write cluster")
        (folder / ".coeignore").write_text("photos/\n")
        compare("ignored photos", "coe plan --write ignored/cluster")

    old = _serve_and_probe(folder, port, os.environ)
    new = _serve_and_probe(folder, port, comparison.new.environment())
    comparison.add("ignored photos: coe up --local", old, new)


def _write_project(folder: Path) -> int:
    """Write the project, and return the port of its service."""
    exif = Image.Exif()
    exif[0x013B] = SECRET  # the artist
    for number in range(120):
        path = folder / "photos" / ("dark", "red")[number % 2] / f"{number}.jpg"
        path.parent.mkdir(parents=True, exist_ok=True)
        Image.new("RGB", (300 + number, 200), (255 * (number % 2), number, 0)).save(path, exif=exif)
    Image.new("RGB", (64, 64), (160, 0, 0)).save(folder.with_name("uncertain.png"))

    with socket.create_server(("127.0.0.1", 0)) as server:
        port: int = server.getsockname()[1]
    (folder / "models.py").write_text(MODELS.replace("DOWN", repr(str(folder / ".down"))))
    (folder / "coe.yaml").write_text(SETTINGS.replace("PORT", str(port)))
    return port


def _serve_and_probe(folder: Path, port: int, environment: Mapping[str, str]) -> Facts:
    def coe(*words: str) -> int:
        command = [sys.executable, "-m", "coe", "-q", *words]
        return subprocess.run(command, cwd=folder, env=environment, stdout=subprocess.DEVNULL, check=False).returncode

    try:
        if exit_code := coe("up", "--local"):
            return {"exit code": str(exit_code)}
        with httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=60, trust_env=False) as client:
            return {"exit code": "0", **_probe(client, folder), **package_facts(folder / ".coe/code")}
    finally:
        coe("down")
        (folder / ".down").unlink(missing_ok=True)


def _probe(client: httpx.Client, folder: Path) -> Facts:
    """Return the statuses and fields of the responses while the service is healthy, and after its last tier fails."""
    uncertain = folder.with_name("uncertain.png").read_bytes()
    responses = {
        "POST /predict": client.post("/predict?details=1&probabilities=1", content=uncertain),
        "POST /predict without an image": client.post("/predict", content=b"no image"),
        "POST /predict without items": client.post("/predict", json={"items": []}),
        **{f"GET {route}": client.get(route) for route in READ_ROUTES},
    }

    (folder / ".down").touch()
    for _ in range(FAILED_CALLS):
        responses["POST /predict without the last tier"] = client.post("/predict", content=uncertain)
    for route in ("/readyz", "/healthz", "/v2/health/ready"):
        responses[f"GET {route} without the last tier"] = client.get(route)

    facts = {}
    for request, response in responses.items():
        facts |= {f"status of {request}": str(response.status_code), **json_facts(response.text, f"{request} ")}
    return facts
