"""`make demo-text`: build a cascade from DistilBERT and unlabeled sentences, serve it, and measure its CPU time.

    python deployments/reviews/demo.py [--sentences FOLDER]

The same new sentences go to a plain `transformers` pipeline, to the model alone in `coe`, and to the cascade.
"""

from __future__ import annotations

import argparse
import csv
import random
import shutil
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import numpy as np
import psutil
import sentences
import yaml
from scipy.stats import binomtest

import coe
from coe.cli.console import quiet_solver
from coe.deploy.up.load_test import drive
from coe.errors import CoeError, Unavailable
from coe.io.data.dataset import DataSet
from coe.io.web.hub_files import limit_hub_timeout
from coe.project.keys.cascade_key import cascade_entries
from deployments.measuring import CpuMeter, log, log_step, serving_processes, title

HERE = Path(__file__).parent
NEW_SENTENCES = 300
RATE_PER_S = 4.0
"""The load on this machine. One slow core can serve the model alone at this rate."""
WARM_UP_QUERIES = 16
IDLE_S = 4.0


@dataclass(frozen=True)
class Measurement:
    """The answers to the new sentences as class indices, and the measured and planned CPU time per query."""

    answers: list[int]
    cpu_s: float
    planned_cpu_s: float | None = None
    idle_cores: float = 0.0
    """The CPU that Ray's processes use without any queries."""


def main() -> int:
    """Run the demo, and return its exit code."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n")[0])
    parser.add_argument("--sentences", type=Path, help="a folder with the data set's files, instead of the download")
    folder = parser.parse_args().sentences

    started_s = time.monotonic()
    try:
        log(sentences.CREDIT)
        run(sentences.read(folder or sentences.fetch(HERE / ".cache")))
    except CoeError as error:
        log(str(error))
        return 1

    log(f"\n{time.monotonic() - started_s:.0f} s")
    return 0


def run(texts: list[str]) -> None:
    """Check the project on most of the texts, measure it on the others, and print both results."""
    random.Random(0).shuffle(texts)
    new_texts = texts[:NEW_SENTENCES]
    with (HERE / "sentences.csv").open("w", encoding="utf-8", newline="") as file:
        csv.writer(file).writerows([text] for text in ["text", *texts[NEW_SENTENCES:]])

    log(f"coe check, on {len(texts) - NEW_SENTENCES:,} sentences without labels")
    project = coe.open(HERE, log_step)
    with quiet_solver():
        check = project.check()
    print(f"\n{check}\n", flush=True)

    log(f"sending {NEW_SENTENCES} new sentences to a transformers pipeline")
    pipeline = measure_pipeline(project, new_texts)
    queries = DataSet(
        x=np.array(new_texts)[:, None],
        y=np.array(pipeline.answers),
        items=np.arange(len(new_texts)).astype(str),
        splits=np.full(len(new_texts), "test"),
        classes=project.pool.classes,
    )

    log("serving the model alone")
    alone = measure_service(["large"], queries)
    log("serving the cascade")
    cascade = measure_service(cascade_entries(check.plan.cascade), queries)
    print(f"\n{summary(pipeline, alone, cascade)}")


def measure_pipeline(project: coe.Project, texts: Sequence[str]) -> Measurement:
    """Classify the texts one at a time in this process, on one thread and without a server."""
    import torch
    import transformers

    torch.set_num_threads(1)
    model = project.pool.member("large")
    name = model.model or str(HERE / str(model.weights))
    limit_hub_timeout()
    classify = transformers.pipeline("text-classification", name, revision=model.options.get("revision"), device="cpu")
    classify(texts[0])

    started_s = time.process_time()
    labels = [classify(text, truncation=True)[0]["label"] for text in texts]
    cpu_s = (time.process_time() - started_s) / len(texts)
    return Measurement([project.pool.classes.index(label) for label in labels], cpu_s)


def measure_service(tiers: Sequence[Any], queries: DataSet) -> Measurement:
    """Plan these tiers for this machine, serve them, and send the queries over HTTP with Poisson arrivals."""
    with TemporaryDirectory() as scratch, quiet_solver():
        project = local_copy(tiers, Path(scratch) / HERE.name)
        planned_cpu_s = project.estimate().cpu_time.total_s

        existing_pids = set(psutil.pids())
        try:
            url = project.up().url
            ray_processes = [process for process in psutil.process_iter() if process.pid not in existing_pids]
            ray_processes = [process for process in ray_processes if "ray" in title(process)]
            serving = serving_processes(ray_processes)
            drive(url, queries, rate_per_s=RATE_PER_S, seconds=WARM_UP_QUERIES / RATE_PER_S)

            ray_meter = CpuMeter(ray_processes)
            meter = CpuMeter(serving)
            time.sleep(IDLE_S)
            ray_idle_cores = ray_meter.cores()
            serving_idle_cores = meter.cores()

            meter = CpuMeter(serving)
            replies = drive(url, queries, rate_per_s=RATE_PER_S).answers
            cpu_s = (meter.cores() - serving_idle_cores) * meter.elapsed_s() / len(queries)
        finally:
            project.down()

    answered = sum(reply.http_status == 200 for reply in replies)
    if answered < len(queries):
        raise Unavailable(f"the service answered only {answered} of {len(queries)} queries; is this machine busy?")
    if cpu_s <= 0:
        raise Unavailable("the service used more CPU time while idle than under load; is this machine busy?")
    return Measurement([reply.answer for reply in replies], cpu_s, planned_cpu_s, ray_idle_cores)


def local_copy(tiers: Sequence[Any], folder: Path) -> coe.Project:
    """Copy the project with its students and cached results, and set it to serve these tiers on this machine."""
    shutil.copytree(HERE, folder)
    settings = yaml.safe_load((HERE / "coe.yaml").read_text())
    settings |= {"machines": "here", "cascade": list(tiers)}
    settings["promise"] |= {"load": f"{RATE_PER_S}/s", "p99": "10 s"}
    (folder / "coe.yaml").write_text(yaml.safe_dump(settings))
    return coe.open(folder)


def summary(pipeline: Measurement, alone: Measurement, cascade: Measurement) -> str:
    """Return the table of CPU times, and the share of the cascade's answers that differ from the pipeline's."""
    count = len(pipeline.answers)
    lines = [
        f"CPU time per query on this machine, for {count} new sentences at {RATE_PER_S:g} requests/s:",
        f"{'':<34}{'measured':>10}{'planned':>10}",
    ]
    rows = {
        "transformers pipeline, no server": pipeline,
        "the model alone, served by coe": alone,
        "the cascade, served by coe": cascade,
    }
    for name, row in rows.items():
        planned = "" if row.planned_cpu_s is None else f"{1000 * row.planned_cpu_s:7.1f} ms"
        lines.append(f"  {name:<32}{1000 * row.cpu_s:7.1f} ms{planned}")

    differing = int(np.not_equal(cascade.answers, pipeline.answers).sum())
    interval = binomtest(differing, count).proportion_ci(0.95)
    return "\n".join(
        [
            *lines,
            f"The cascade differs from the pipeline on {differing} of {count} sentences: {differing / count:.1%} "
            f"(95% interval: {interval.low:.1%} to {interval.high:.1%}).",
            f"Ray also uses {cascade.idle_cores:.2f} cores while idle, which the table does not include.",
        ]
    )


if __name__ == "__main__":
    sys.exit(main())
