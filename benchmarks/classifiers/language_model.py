"""Serve Flan-T5 behind its students, and time it alone on one core and on all cores.

    python -m benchmarks.classifiers.language_model --data FOLDER [--json OUT]

The model classifies the sentiment of review sentences from a prompt. The served sentences are new to the project.
"""

import argparse
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path

import numpy as np
import pandas as pd
import yaml

import coe
from benchmarks.figures import publish
from coe.deploy.up.load_test import drive
from coe.io.data.dataset import DataSet
from coe.members.base import make_runner
from coe.members.devices.assignment import using_all_cores
from coe.project.keys.cascade_key import cascade_entries
from deployments.local_service import URL, measure_cpu_s, require_free_port, running

PROJECT_ROWS = 1200
NEW_ROWS = 150
RATE_PER_S = 8
PROJECT = """
models:
  large:
    transformers: google/flan-t5-small
    revision: 0fc9ddf78a1e988dac52e2dac162b0ede4fd74ab
    prompt: "Review: {item} Is this review positive or negative?"
data: {file: sentences.csv, classes: [negative, positive]}
machines: [aws/c7i.xlarge]
promise: {differs: at most 5%, p99: 10 s, load: 1000/s}
"""


def time_model(project: coe.Project, queries: DataSet, batch_size: int) -> tuple[np.ndarray, float, float]:
    """Return the large model's answers, and its wall time and CPU time in seconds."""
    with closing(make_runner(project.pool.member("large"), project.pool, project.folder)) as runner:
        runner.load()
        wall_s, cpu_s = time.monotonic(), time.process_time()
        probs = [runner.predict(queries.x[start : start + batch_size]) for start in range(0, len(queries), batch_size)]
        return np.concatenate(probs).argmax(axis=1), time.monotonic() - wall_s, time.process_time() - cpu_s


def serve(folder: Path, cascade: coe.Cascade, queries: DataSet) -> tuple[list[int], float]:
    """Return the answers and the CPU seconds of the whole service, at a load that this machine can carry."""
    settings = yaml.safe_load(PROJECT) | {"cascade": cascade_entries(cascade)}
    settings["promise"]["load"] = f"{RATE_PER_S}/s"
    (folder / "coe.yaml").write_text(yaml.safe_dump(settings))

    command = [str(Path(sys.executable).with_name("serve")), "run", "coe.serve:app", f"project={folder}"]
    with running(command, folder / ".coe/server.log") as server:
        replies, cpu_s = measure_cpu_s(server, lambda: drive(URL, queries, rate_per_s=RATE_PER_S).answers)

    if any(reply.http_status != 200 or reply.degraded for reply in replies):
        raise SystemExit("the service did not answer every query; is this machine busy?")
    return [reply.answer for reply in replies], cpu_s


def measure(data: Path, folder: Path) -> dict[str, object]:
    """Check and serve the project, and return the figures."""
    rows = pd.read_csv(data / "text_teachers/review_sentences.csv.gz").drop_duplicates("text")
    rows = rows.sample(NEW_ROWS + PROJECT_ROWS, random_state=0)
    rows[["text"]][NEW_ROWS:].to_csv(folder / "sentences.csv", index=False)
    (folder / "coe.yaml").write_text(PROJECT)

    project = coe.open(folder)
    check = project.check()
    print(check, flush=True)

    queries = DataSet(
        x=np.array(rows["text"][:NEW_ROWS].tolist())[:, None],
        y=(rows["label"][:NEW_ROWS] == "POSITIVE").to_numpy(dtype=np.int64),
        items=np.arange(NEW_ROWS).astype(str),
        splits=np.full(NEW_ROWS, "test"),
        classes=project.pool.classes,
    )
    answers, _, alone_s = time_model(project, queries, batch_size=1)
    _, one_core_s, _ = time_model(project, queries, batch_size=64)
    with using_all_cores():
        _, all_cores_s, _ = time_model(project, queries, batch_size=64)
    served, served_s = serve(folder, check.plan.cascade, queries)

    return {
        "alone, CPU ms": round(1000 * alone_s / NEW_ROWS),
        "served cascade, CPU ms": round(1000 * served_s / NEW_ROWS),
        "differ": f"{(answers != served).sum()} of {NEW_ROWS}",
        "speedup on all cores": round(one_core_s / all_cores_s, 2),
    }


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--data", type=Path, required=True)
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    require_free_port()
    with tempfile.TemporaryDirectory() as folder:
        publish("a language model", [measure(args.data, Path(folder))], args.json)


if __name__ == "__main__":
    main()
