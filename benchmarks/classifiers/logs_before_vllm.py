"""What the defaults of `coe check` save before an 8B model in vLLM, on each log of a real language model.

    python -m benchmarks.classifiers.logs_before_vllm --data FOLDER [--only LOG ...] [--work FOLDER] [--json OUT]

A project names only the server, its log, the instance types and the guarantee. The logs come from larger models, and
are priced as if Llama 3.1 8B had written them. No server runs, so all GPU speeds are estimates. Each project is planned
at several loads.
"""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from pathlib import Path

import pandas as pd
import yaml

import coe
from benchmarks.classifiers.engines import VLLM
from benchmarks.classifiers.logged_answers import write_llama_config
from benchmarks.classifiers.replay import TASKS
from benchmarks.figures import publish
from coe.cli.console import quiet_solver
from coe.cost.model import HOURS_PER_MONTH
from deployments.measuring import log, log_step

LOGS = TASKS | {"Banking77, GPT-3.5": ("text_teachers/banking77_llm_answers.csv.gz", "gpt35")}
MAX_ROWS = 4000
LOADS_PER_S = (1000, 100, 5000)
PROMPT = "Answer with exactly one of these classes: {classes}. Text: {item}"
MACHINES = ["aws/c7i.xlarge", "aws/g4dn.xlarge", "aws/g6.xlarge", "aws/g6e.xlarge"]


def write_log(path: Path, column: str, folder: Path) -> list[str]:
    """Write a random sample of a log, and return its classes. Rows without an answer stay, as in a real log."""
    rows = pd.read_csv(path).rename(columns={column: "answer"})
    rows = rows.loc[: rows["answer"].last_valid_index()]  # GPT-3.5 did not get the last questions of Banking77
    rows = rows.sample(frac=1, random_state=0).head(MAX_ROWS)

    rows.to_csv(folder / "log.csv", columns=["text", "answer"], index=False)
    return sorted(set(rows["answer"].dropna()))


def write_settings(folder: Path, classes: list[str], load_per_s: int) -> None:
    """Write `coe.yaml`, which leaves the students, the cascade and the placement to `coe`."""
    settings = {
        "models": {"large": {"serve": VLLM, "prompt": PROMPT}},
        "data": {"file": "log.csv", "answers": "answer", "classes": classes},
        "machines": MACHINES,
        "promise": {"differs": "at most 5%", "p99": "2 s", "load": f"{load_per_s}/s"},
    }
    (folder / "coe.yaml").write_text(yaml.safe_dump(settings, sort_keys=False))


def measure(name: str, data: Path, work: Path) -> Iterator[dict[str, object]]:
    """Yield the figures of one log at each load."""
    file, column = LOGS[name]
    folder = work / f"{Path(file).name.partition('.')[0]}-{column}"
    folder.mkdir(parents=True, exist_ok=True)
    write_llama_config(folder)
    classes = write_log(data / file, column, folder)

    for load_per_s in LOADS_PER_S:
        write_settings(folder, classes, load_per_s)
        plan = coe.open(folder, log_step).plan()
        certificate = plan.cascade.certificate
        assert certificate is not None
        assert plan.baseline is not None

        rent_usd = HOURS_PER_MONTH * plan.cost.usd_per_hour_allocation
        baseline_usd = HOURS_PER_MONTH * plan.baseline.cost.usd_per_hour_allocation
        row = {
            "log": name,
            "queries/s": load_per_s,
            "rent, USD/month": round(rent_usd),
            "baseline": round(baseline_usd),
            "share": f"{rent_usd / baseline_usd:.0%}",
            "escalated": f"{plan.stats.reach[-1]:.0%}",
            "differs": f"{certificate.losses / certificate.items:.1%}",
            "cascade": plan.cascade.in_words,
        }
        log(str(row))
        yield row


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--data", type=Path, required=True)
    parser.add_argument("--only", nargs="+", choices=list(LOGS), default=list(LOGS), metavar="LOG")
    parser.add_argument("--work", type=Path, default=Path(".cache/logs"), help="the folder for the projects")
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    with quiet_solver():
        rows = [row for name in args.only for row in measure(name, args.data, args.work)]
    publish("logs before vLLM", rows, args.json)


if __name__ == "__main__":
    main()
