"""How often the range of a what-if contains the price of the same edit of `coe.yaml`.

    python -m benchmarks.planning.what_if_range [--projects 40]

Each project has other rows, models and limits. It is certified, and then asked for another limit, which needs a new
test. The script also compares the stated chance to pass with the tests that really passed.
"""

from __future__ import annotations

import argparse
import tempfile
from pathlib import Path
from typing import NamedTuple

import numpy as np
import yaml

import coe
from coe.errors import CannotCertify
from coe.ledger.report.views.comparison import Outlook
from coe.project.what_if.comparison import compare

MODELS = """import numpy as np

def small(x):
    second = np.where(x[:, 1] == 1, x[:, 0], 1 - x[:, 0])
    return np.stack([1 - second, second], axis=1)

def large(x):
    return np.eye(2)[x[:, 2].astype(int)]
"""
SETTINGS = {
    "models": {"small": "replayed:small", "large": "replayed:large"},
    "data": {"file": "rows.csv", "label": "label", "classes": ["a", "b"], "sample": "traffic"},
    "machines": ["aws/c7i.large"],
    "timings": {"small": {"core": {1: "0.2 ms", 64: "0.5 ms"}}, "large": {"core": {1: "400 ms"}}},
    "monitoring": None,
}
LOAD = "60/s"
WRITTEN = [{"ask": "small", "answer_if": "confidence"}, "large"]


class Trial(NamedTuple):
    """A what-if and its edit. `usd` is None if the edited file has no plan."""

    outlook: Outlook
    forecast_usd: float
    usd: float | None
    has_passed: bool

    @property
    def is_in_range(self) -> bool:
        """Whether the range contains the edit's price."""
        low_usd, high_usd = self.outlook.low_usd_per_month, self.outlook.high_usd_per_month
        return self.usd is not None and low_usd - 0.01 <= self.usd <= high_usd + 0.01


def write_rows(folder: Path, rng: np.random.Generator) -> None:
    """Write rows that state each model's answer. `small` differs more often where it is less confident."""
    count = int(rng.choice([800, 1500, 2500]))
    sure = rng.random(count) ** rng.uniform(0.6, 1.4)
    small = rng.integers(2, size=count)
    large = small ^ (rng.random(count) < rng.uniform(0.3, 0.5) * (1 - sure) ** 2)
    labels = large ^ (rng.random(count) < 0.03)

    rows = zip(0.5001 + 0.4998 * sure, small, large, labels, strict=True)
    lines = (f"{confidence:.6f},{first},{last},{'ab'[label]}\n" for confidence, first, last, label in rows)
    (folder / "rows.csv").write_text("confidence,small,large,label\n" + "".join(lines))
    (folder / "replayed.py").write_text(MODELS)


def run_trial(folder: Path, seed: int) -> Trial:
    """Draw a project, and price another limit as a what-if and as an edit."""
    rng = np.random.default_rng(seed)
    write_rows(folder, rng)
    key, limit = (("differs", "at most {}% from large"), ("accuracy", "within {}% of large"))[seed % 2]
    cascade = {"cascade": WRITTEN} if seed % 8 < 6 else {}
    percent = rng.choice([1.5, 2, 3, 4, 6, 8, 10])

    def open_with(percent: float) -> coe.Project:
        promise = {key: limit.format(percent), "p99": "20 s", "load": LOAD}
        (folder / "coe.yaml").write_text(yaml.safe_dump(SETTINGS | cascade | {"promise": promise}))
        return coe.open(folder)

    project = open_with(5)
    project.cascades()
    _, row = compare(project, project.stages, [{key: f"{percent}%"}], is_brief=True)
    assert row.outlook is not None
    assert row.summary is not None

    try:
        plan = open_with(percent).stages.plans.plan(load=LOAD, is_brief=True)
    except CannotCertify:
        return Trial(row.outlook, row.summary.cost.value, None, has_passed=False)
    return Trial(row.outlook, row.summary.cost.value, coe.monthly(plan).usd, plan.cascade.members != ("large",))


def main() -> None:
    """Print a line for each project, and the totals."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--projects", type=int, default=40)
    parser.add_argument("--first-seed", type=int, default=0)
    options = parser.parse_args()

    trials = []
    for seed in range(options.first_seed, options.first_seed + options.projects):
        with tempfile.TemporaryDirectory() as folder:
            trial = run_trial(Path(folder), seed)
        trials.append(trial)

        outlook = trial.outlook
        edit = "fails" if trial.usd is None else f"${trial.usd:,.0f}{'' if trial.is_in_range else ' (outside)'}"
        forecast = f"${trial.forecast_usd:,.0f} ({outlook.range_in_words}), {outlook.chance_to_pass:.0%} to pass"
        print(f"{seed}: what-if {forecast}; edit {edit}", flush=True)

    priced = [trial for trial in trials if trial.usd is not None]
    ratio = np.median([trial.outlook.high_usd_per_month / trial.outlook.low_usd_per_month for trial in priced])
    expected = sum(trial.outlook.chance_to_pass for trial in trials)
    print(f"The range contains the price of {sum(trial.is_in_range for trial in priced)} of {len(priced)} edits.")
    print(f"Its upper end is {ratio:.2f} times the lower one (median).")
    print(f"{sum(trial.has_passed for trial in trials)} of {len(trials)} tests passed; {expected:.1f} were expected.")


if __name__ == "__main__":
    main()
