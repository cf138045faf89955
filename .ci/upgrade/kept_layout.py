"""The guide's step for upgrades: `coe plan --yaml >> coe.yaml` keeps the old release's layout.

The models have real sizes, because the memory of the tiny ones in examples never decides a placement.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import chdir
from functools import partial
from pathlib import Path

import numpy as np
from comparison import Comparison
from onnx import TensorProto, helper, numpy_helper, save
from released import Scenario
from worker import run_checked

LAYOUTS = {
    "MiniLM": (90, "aws/c7i.large", "core: {1: 20 ms}"),
    "DistilBERT": (265, "gcp/e2-standard-2", "core: {1: 60 ms}"),
    "ResNet-50": (100, "aws/g4dn.xlarge", "core: {1: 2 s}, T4: {1: 5 ms}"),
}
"""For each model whose size is imitated: its megabytes, the instance type and the timings."""

MODELS = """
import numpy as np

def small(x):
    high = 1 / (1 + np.exp(-8 * (x @ [1, 1, 0.7])))
    return np.stack([high, 1 - high], axis=1)
"""
SETTINGS = """
models: {small: "models:small", large: large.onnx}
data: rows.csv
machines: [MACHINE]
timings: {small: {core: {1: 0.03 ms}}, large: {TIMINGS}}
promise: {accuracy: within 5% of large, p99: 2 s, load: 50/s}
"""
CASCADE = "cascade: [{ask: small, answer_if: confidence >= 0.99}, large]\n"


def layout_scenarios(comparison: Comparison, work: Path) -> Iterator[Scenario]:
    """Yield a scenario for each entry of `LAYOUTS`."""
    for model in LAYOUTS:
        yield f"layout of {model}", partial(_compare_layout, comparison, model, work / f"layout-{model}")


def _compare_layout(comparison: Comparison, model: str, root: Path) -> None:
    megabytes, machine, timings = LAYOUTS[model]
    settings = SETTINGS.replace("MACHINE", machine).replace("TIMINGS", timings)

    folder = root / "shop"
    folder.mkdir(parents=True)
    (folder / "models.py").write_text(MODELS)
    _write_rows(folder / "rows.csv")
    _write_network(folder / "large.onnx", megabytes)

    with chdir(folder):
        # The printed keys include the cascade, so they replace the written one.
        Path("coe.yaml").write_text(settings + CASCADE)
        run_checked("coe plan --yaml > ../layout.yaml")
        Path("coe.yaml").write_text(settings + (root / "layout.yaml").read_text())

        command = "coe plan --json"
        comparison.compare(f"layout of {model}", command, root, partial(run_checked, command))


def _write_rows(path: Path) -> None:
    points = np.random.default_rng(0).normal(size=(600, 3)).round(4)
    lines = (f"{x},{y},{z},{'high' if x + y + z > 0 else 'low'}\n" for x, y, z in points)
    path.write_text("x,y,z,label\n" + "".join(lines))


def _write_network(path: Path, megabytes: int) -> None:
    """Write a network of this size that returns the sign of a point's sum."""
    width = int((megabytes * 1e6 / 4) ** 0.5)
    weights = {
        "first": np.ones((3, width), np.float32),
        "middle": np.eye(width, dtype=np.float32),
        "last": np.full((width, 2), [4 / width, -4 / width], np.float32),
    }
    nodes = [
        helper.make_node("MatMul", ["points", "first"], ["sums"]),
        helper.make_node("MatMul", ["sums", "middle"], ["hidden"]),
        helper.make_node("MatMul", ["hidden", "last"], ["logits"]),
        helper.make_node("Softmax", ["logits"], ["probabilities"]),
    ]

    inputs = [helper.make_tensor_value_info("points", TensorProto.FLOAT, ["n", 3])]
    outputs = [helper.make_tensor_value_info("probabilities", TensorProto.FLOAT, ["n", 2])]
    tensors = [numpy_helper.from_array(array, name) for name, array in weights.items()]
    graph = helper.make_graph(nodes, "large", inputs, outputs, tensors)
    save(helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=9), path)
