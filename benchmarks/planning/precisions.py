"""Plans drawn projects of torch networks without a `precision` and with each one, and counts the cheaper plans.

    python -m benchmarks.planning.precisions --projects 8

The networks are small, so that a CPU runs them quickly. Their operations are counted as those of much larger ones.
"""

from __future__ import annotations

import argparse
import math
import tempfile
from pathlib import Path
from typing import Any
from unittest import mock

import numpy as np
import yaml

import coe
from coe.cost.gpu_time import Work
from coe.cost.money import monthly_invoice_usd
from coe.errors import CoeError
from coe.members.profiling import estimate
from coe.members.profiling.stopwatch import CallTime
from coe.members.runners.torch_runner import TorchRunner

PRECISIONS = (None, "float32", "float16", "bfloat16", ["float32", "float16"])
MACHINES = (["aws/g4dn.xlarge"], ["aws/g6.xlarge"], ["aws/g4dn.xlarge", "aws/g6.xlarge"], ["aws/g5.xlarge"])
FEATURES = 8
ROWS = 3000

NETWORKS = """import torch


class Net(torch.nn.Module):
    def __init__(self, seed, error, gflops):
        super().__init__()
        noise = torch.randn(8, generator=torch.Generator().manual_seed(seed))
        self.weights = torch.nn.Parameter(torch.ones(8) + error * noise)

    def forward(self, x):
        score = x @ self.weights
        return torch.stack([-score, score], dim=1)
"""


def draw_settings(rng: np.random.Generator) -> dict[str, Any]:
    """Return the keys of a project with two voters and a large model."""
    large_gflops = float(rng.choice([4, 8, 22]))
    models = {
        name: {
            "torch": "drawn_nets:Net",
            "options": {"seed": int(rng.integers(1000)), "error": error, "gflops": gflops},
        }
        for name, error, gflops in (
            ("a", 0.4, large_gflops / 10),
            ("b", 0.4, large_gflops / 6),
            ("large", 0.05, large_gflops),
        )
    }

    limit = f"{rng.choice([1, 2, 5])}%"
    guarantee = (
        {"differs": f"at most {limit} from large"} if rng.random() < 0.5 else {"accuracy": f"within {limit} of large"}
    )
    promise = {**guarantee, "p99": f"{rng.choice([200, 1000])} ms", "load": f"{rng.choice([300, 1500, 4000])}/s"}

    settings = {
        "models": models,
        "data": "data.npz",
        "machines": MACHINES[rng.integers(len(MACHINES))],
        "promise": promise,
    }
    if rng.random() < 0.5:
        settings["cascade"] = [{"ask": ["a", "b"], "answer_if": "all agree and confidence"}, "large"]
    return settings


def monthly_usd(settings: dict[str, Any], precision: str | list[str] | None, seed: int) -> float:
    """Return the invoice of a new project whose models all have a precision. It is infinite without a plan."""
    keys = {} if precision is None else {"precision": precision}
    models = {name: entry | keys for name, entry in settings["models"].items()}

    rng = np.random.default_rng(seed)
    x = rng.normal(size=(ROWS, FEATURES)).astype(np.float32)
    y = (x.sum(axis=1) + 0.3 * rng.normal(size=ROWS) > 0).astype(int)

    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        np.savez(folder / "data.npz", x=x, y=y)
        (folder / "drawn_nets.py").write_text(NETWORKS)
        (folder / "coe.yaml").write_text(yaml.safe_dump(settings | {"models": models}, sort_keys=False))
        try:
            return monthly_invoice_usd(coe.open(folder).plan())
        except CoeError:
            return math.inf


def stated_work(runner: TorchRunner, _batch: object) -> Work:
    """Return the operations of a network that is shaped like ResNet-50, at the size in the model's options."""
    scale = runner._member.options["gflops"] / 8.2
    return Work(
        calls=175, weights=25.6e6 * scale, flops=8.2e9 * scale, activations=80e6 * scale, peak_activations=2.4e6
    )


def slow_call(_call: object) -> CallTime:
    """Return a time that keeps every network off the CPUs."""
    return CallTime(1.0)


def main() -> None:
    """Print each project's invoices, and the number of projects in which a written precision is cheaper."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--projects", type=int, default=8)
    parser.add_argument("--first-seed", type=int, default=0)
    arguments = parser.parse_args()

    print("seed", *(str(precision or "default") for precision in PRECISIONS), sep="\t")
    beaten = 0
    for seed in range(arguments.first_seed, arguments.first_seed + arguments.projects):
        settings = draw_settings(np.random.default_rng(seed))
        with mock.patch.object(TorchRunner, "work", stated_work), mock.patch.object(estimate, "time_call", slow_call):
            default, *written = (monthly_usd(settings, precision, seed) for precision in PRECISIONS)

        beaten += min(written) < default - 0.01
        print(seed, *(f"{usd:,.0f}" for usd in (default, *written)), sep="\t", flush=True)

    print(f"A written precision is cheaper in {beaten} of {arguments.projects} projects.")


if __name__ == "__main__":
    main()
