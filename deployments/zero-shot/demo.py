"""`make demo-zero-shot`: find a cascade for BART-large, plan it for GPUs, serve it on CPUs, and report its cost.

    python deployments/zero-shot/demo.py [--sentences FOLDER]

`coe` gets only the model and unlabeled sentences. The labels of new sentences measure the accuracy afterward.
"""

from __future__ import annotations

import argparse
import csv
import random
import shutil
import subprocess
import sys
import time
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path

import numpy as np
import yaml
from scipy.stats import binomtest

import coe
from coe.cli.console import quiet_solver
from coe.data.dataset import DataSet
from coe.errors import CoeError, Unavailable
from coe.members.base import make_runner
from coe.members.devices.assignment import CPU, placed_on, using_all_cores
from coe.profiling.timing_sample import representative
from coe.project.classifiers.keys.cascade_key import cascade_entries
from coe.project.classifiers.serve.load_test import drive
from coe.types import IntArray
from deployments.local_service import URL, measure_cpu_s, require_free_port, running
from deployments.measuring import log, log_step
from deployments.reviews import sentences

HERE = Path(__file__).resolve().parent
CACHE = HERE / ".cache"
ON_CPUS = CACHE / "on-cpus"

PROJECT_SENTENCES = 1000
NEW_SENTENCES = 100
TIMED_SENTENCES = 12
RATE_PER_S = 2.0


def main() -> int:
    """Run the demo, and return its exit code."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n")[0])
    parser.add_argument("--sentences", type=Path, help="a folder with the data set's files, instead of the download")
    folder = parser.parse_args().sentences

    started_s = time.monotonic()
    try:
        require_free_port()
        run(sentences.read_labeled(folder or sentences.fetch(CACHE)))
    except CoeError as error:
        log(str(error))
        return 1

    log(f"\n{time.monotonic() - started_s:.0f} s")
    return 0


def run(is_positive: Mapping[str, bool]) -> None:
    """Check the project on some of the sentences, serve others, and print the results."""
    log(sentences.CREDIT)
    texts = random.Random(0).sample(list(is_positive), NEW_SENTENCES + PROJECT_SENTENCES)
    new_texts = texts[:NEW_SENTENCES]
    with (HERE / "sentences.csv").open("w", encoding="utf-8", newline="") as file:
        csv.writer(file).writerows([text] for text in ["text", *texts[NEW_SENTENCES:]])

    log(f"coe check, on {PROJECT_SENTENCES:,} sentences without labels")
    project = coe.open(HERE, log_step)
    with quiet_solver():
        check = project.check()
    print(f"\n{check}\n", flush=True)

    queries = DataSet(
        x=np.array(new_texts)[:, None],
        y=np.array([is_positive[text] for text in new_texts], dtype=np.int64),
        items=np.arange(NEW_SENTENCES).astype(str),
        splits=np.full(NEW_SENTENCES, "test"),
        classes=project.pool.classes,
    )

    log(f"serve run, with {NEW_SENTENCES} new sentences on this machine's CPUs")
    copy_for_cpus(check.plan.cascade)
    cascade_answers, cascade_s = serve(queries)

    log("coe report")
    subprocess.run([sys.executable, "-m", "coe", "report", str(ON_CPUS)], check=False)

    log("running large alone on the same sentences")
    large_answers, large_s = run_large_alone(project, queries)
    print(f"\n{summary(queries.y, cascade_answers, cascade_s, large_answers, large_s)}")


def copy_for_cpus(cascade: coe.Cascade) -> None:
    """Copy the project with the cascade that the search certified, and a load and an SLO that two cores can meet."""
    shutil.rmtree(ON_CPUS, ignore_errors=True)
    shutil.copytree(HERE, ON_CPUS, ignore=shutil.ignore_patterns(CACHE.name))

    settings = yaml.safe_load((HERE / "coe.yaml").read_text())
    settings["cascade"] = cascade_entries(cascade)
    settings["promise"] |= {"load": f"{RATE_PER_S:g}/s", "p99": "60 s"}
    (ON_CPUS / "coe.yaml").write_text(yaml.safe_dump(settings))


def serve(queries: DataSet) -> tuple[IntArray, float]:
    """Return the service's answers, and the CPU time per query of its models, router and proxy."""
    command = [str(Path(sys.executable).with_name("serve")), "run", "coe.serve:app", f"project={ON_CPUS}"]
    with running(command, CACHE / "server.log") as server:
        replies, cpu_s = measure_cpu_s(server, lambda: drive(URL, queries, rate_per_s=RATE_PER_S).answers)

    answered = sum(reply.http_status == 200 and not reply.degraded for reply in replies)
    if answered < len(queries):
        raise Unavailable(f"the service answered only {answered} of {len(queries)} queries; is this machine busy?")
    return np.array([reply.answer for reply in replies]), cpu_s / len(queries)


def run_large_alone(project: coe.Project, queries: DataSet) -> tuple[IntArray, float]:
    """Return the large model's answers, and its CPU time for one query in the engine that serves it."""
    large = project.pool.member("large")
    with using_all_cores(), closing(make_runner(large, project.pool, HERE)) as runner:
        runner.load()
        answers = runner.predict(queries.x).argmax(axis=1)

    with placed_on(CPU), closing(make_runner(large, project.pool, HERE)) as runner:
        runner.load()
        started_s = time.process_time()
        for row in representative(queries.x, TIMED_SENTENCES):
            runner.predict(row[None])
        return answers, (time.process_time() - started_s) / TIMED_SENTENCES


def summary(labels: IntArray, cascade: IntArray, cascade_s: float, large: IntArray, large_s: float) -> str:
    """Return the table of CPU times and accuracies, and the share of the answers that differ."""
    differing = int((cascade != large).sum())
    interval = binomtest(differing, len(labels)).proportion_ci(0.95)

    lines = [
        f"{f'On {len(labels)} new sentences':<30}{'CPU time':>10}{'accuracy':>10}",
        f"  {'large alone, no server':<28}{1000 * large_s:7.0f} ms{np.mean(large == labels):10.0%}",
        f"  {'the cascade, served':<28}{1000 * cascade_s:7.0f} ms{np.mean(cascade == labels):10.0%}",
        f"The cascade takes {cascade_s / large_s:.0%} of the CPU time. It differs on {differing} of the sentences "
        f"(95% interval: {interval.low:.1%} to {interval.high:.1%}).",
    ]
    return "\n".join(lines)


if __name__ == "__main__":
    sys.exit(main())
