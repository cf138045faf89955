"""`make demo-images`: certify an ensemble of small image models before ViT-B, serve it, and measure its CPU time.

    python deployments/photos/demo.py [--photos FOLDER]

The same new JPEG files go to ViT-B in a plain Ray Serve deployment, and to the cascade under `serve run`.
"""

from __future__ import annotations

import argparse
import json
import shutil
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
from scipy.stats import binomtest

import coe
from coe.cli.console import quiet_solver
from coe.errors import CoeError, InvalidInput, Problem, Unavailable
from coe.io.web.load import Post, open_loop
from deployments.local_service import URL, measure_cpu_s, require_free_port, running
from deployments.measuring import log, log_step
from deployments.photos import sample_images

HERE = Path(__file__).resolve().parent
DATA = HERE / "images"
CACHE = HERE / ".cache"

NEW_PHOTOS = 100
MIN_DATA_PHOTOS = 200
MAX_DATA_PHOTOS = 400
WARM_UP_PHOTOS = 6
RATE_PER_S = 1.2
"""The load of `coe.yaml`. One slow core can serve the large model alone at this rate."""


@dataclass(frozen=True)
class Measurement:
    """A service's answers to the new photos, its CPU time per query, and the number of photos that escalated."""

    answers: list[str]
    cpu_s: float
    escalated: int = 0


def main() -> int:
    """Run the demo, and return its exit code."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n")[0])
    parser.add_argument("--photos", type=Path, help="a folder of JPEG files, instead of the download")
    folder = parser.parse_args().photos

    started_s = time.monotonic()
    try:
        require_free_port()
        if folder is None:
            folder = CACHE / "photos"
            log(f"fetching {sample_images.URL}")
            sample_images.download(folder)
        run(sample_images.choose(folder, NEW_PHOTOS + MIN_DATA_PHOTOS, NEW_PHOTOS + MAX_DATA_PHOTOS))
    except CoeError as error:
        log(str(error))
        return 1

    log(f"\n{time.monotonic() - started_s:.0f} s")
    return 0


def run(paths: Sequence[Path]) -> None:
    """Check the project on most of the photos, measure it on the others, and print both results."""
    new_photos = [path.read_bytes() for path in paths[:NEW_PHOTOS]]
    write_data(paths[NEW_PHOTOS:])

    log(f"coe check, on {len(paths) - NEW_PHOTOS} photos without labels")
    project = coe.open(HERE, log_step)
    with quiet_solver():
        check = project.check()
    print("", *check.tiers(), check.accuracy(), "", sep="\n", flush=True)
    if check.refusal:
        raise Unavailable(f"the cascade is not certified on these photos; raise `differs` in {HERE / 'coe.yaml'}")

    log("serving the cascade with `serve run`")
    serve = str(Path(sys.executable).with_name("serve"))
    cascade = measure([serve, "run", "coe.serve:app", f"project={HERE}"], new_photos)

    log("serving the large model with plain Ray Serve")
    large = project.pool.member("large")
    plain = measure(
        [sys.executable, str(HERE / "plain_serve.py"), str(large.model), large.options["revision"]], new_photos
    )

    print(f"\n{summary(plain, cascade, check.cpu_time.total_s, check.plan.stats.reach[-1])}")


def write_data(paths: Sequence[Path]) -> None:
    """Make these photos the project's data, in place of those of an earlier run."""
    if any(path.resolve().is_relative_to(DATA) for path in paths):
        raise InvalidInput(
            Problem(str(DATA), "is overwritten by the demo", remedy="keep your photos in another folder")
        )

    DATA.mkdir(exist_ok=True)
    for path in DATA.glob("demo-*.jpg"):
        path.unlink()
    for number, path in enumerate(paths):
        shutil.copyfile(path, DATA / f"demo-{number:03}.jpg")


def measure(command: Sequence[str], photos: Sequence[bytes]) -> Measurement:
    """Run a service, and measure the CPU time that the photos add to that of its idle replicas and proxy."""
    with running(command, CACHE / "server.log") as server:
        post(photos[:WARM_UP_PHOTOS])
        answers, cpu_s = measure_cpu_s(server, lambda: post(photos))

    if len(answers) < len(photos):
        raise Unavailable(f"the service answered only {len(answers)} of {len(photos)} queries; is this machine busy?")

    return Measurement(
        answers=[result["answer"] for result in answers],
        cpu_s=cpu_s / len(photos),
        escalated=sum(result.get("tier", 1) > 1 for result in answers),
    )


def post(photos: Sequence[bytes]) -> list[dict[str, Any]]:
    """Post the files with Poisson arrivals, and return the results of those that are answered as planned, in order."""
    results: dict[int, dict[str, Any]] = {}

    def record_response(number: int, status: int, body: bytes, _latency_s: float) -> None:
        if status == 200:
            (result,) = json.loads(body)["answers"]
            if not result.get("degraded"):
                results[number] = result

    requests = [Post("/predict", photo, "image/jpeg") for photo in photos]
    due_s = np.cumsum(np.random.default_rng(0).exponential(1 / RATE_PER_S, len(photos)))
    open_loop(URL, requests, due_s, take=record_response)
    return [results[number] for number in sorted(results)]


def summary(plain: Measurement, cascade: Measurement, planned_cpu_s: float, planned_reach: float) -> str:
    """Return the table of CPU times, and the share of the cascade's answers that differ from the large model's."""
    count = len(plain.answers)
    differing = int(np.not_equal(cascade.answers, plain.answers).sum())
    interval = binomtest(differing, count).proportion_ci(0.95)

    lines = [
        f"CPU time per query on this machine, for {count} new JPEG files at {RATE_PER_S:g} requests/s:",
        f"{'':<38}{'measured':>10}{'planned':>10}",
        f"  {'the large model, plain Ray Serve':<36}{1000 * plain.cpu_s:7.0f} ms",
        f"  {'the cascade, served by coe':<36}{1000 * cascade.cpu_s:7.0f} ms{1000 * planned_cpu_s:7.0f} ms",
        f"  {'photos that escalate':<36}{cascade.escalated / count:10.0%}{planned_reach:10.0%}",
        f"The cascade takes {cascade.cpu_s / plain.cpu_s:.0%} of the large model's time.",
        f"It differs from the large model on {differing} of {count} photos: {differing / count:.1%} "
        f"(95% interval: {interval.low:.1%} to {interval.high:.1%}).",
    ]
    return "\n".join(lines)


if __name__ == "__main__":
    sys.exit(main())
