"""Small networks for the tests of GPUs, as members and as projects."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import yaml

import coe
from coe.types import Member, Placement, Pool

NETS = '''
import torch

SIZES = []

class Sign(torch.nn.Module):
    """The sign of an item's first number."""
    def __init__(self, spare=1):
        super().__init__()
        self.sides = torch.nn.Parameter(torch.tensor([-9.0, 9.0]))
        self.spare = torch.nn.Parameter(torch.zeros(spare))
    def forward(self, x):
        return x[:, :1] * self.sides

class Wide(Sign):
    """12 MiB for each item. It counts its passes, so it gets no CUDA graphs."""
    passes = 0
    def forward(self, x):
        self.passes += 1
        SIZES.append(len(x))
        between = x.new_empty(len(x), 3 * 2**20)
        return super().forward(x) + 0 * between.shape[1]

class Scaled(Sign):
    def __init__(self):
        super().__init__()
        self.spread = torch.ones(4)
    def forward(self, x):
        return super().forward(x / self.spread)

class Embedded(Sign):
    def __init__(self, is_function=False):
        super().__init__()
        self.table, self.is_function = torch.nn.Embedding(10, 2), is_function
    def forward(self, x):
        ids = x[:, 1].long()
        rows = torch.nn.functional.embedding(ids, self.table.weight) if self.is_function else self.table(ids)
        return super().forward(x) + 0 * rows

class Fine(Sign):
    """Adds and subtracts 64, which in float16 rounds numbers below 1/32 away."""
    def forward(self, x):
        return super().forward((x + 64) - 64)
'''
ITEMS = np.array([[1, 3, 0, 0], [-1, 3, 0, 0]], dtype=np.float32)


def pool_of(folder: Path, network: str, **fields: Any) -> Pool:
    """A pool of one member, `net`."""
    (folder / "gpu_nets.py").write_text(NETS)
    member = Member(name="net", runner="torch", model=f"gpu_nets:{network}", **fields)
    return Pool(classes=("no", "yes"), input_shape=(4,), members=(member,))


def placement(batch_size: int = 4, share: float = 1.0) -> Placement:
    """One replica of `net`."""
    figures = {"replicas": 1, "traffic": 1, "expected_batch": 1, "expected_busy_s": 0.001, "utilisation": 0.1}
    return Placement(member="net", node_type="g4dn.xlarge", batch_size=batch_size, share=share, **figures)


def project(folder: Path, net: dict[str, Any], load: str = "5/s", **keys: Any) -> Any:
    """A project with the model `net` on a T4."""
    (folder / "gpu_nets.py").write_text(NETS)
    x = np.random.default_rng(0).normal(size=(1000, 4)).astype(np.float32)
    np.savez(folder / "data.npz", x=x, y=(x[:, 0] > 0).astype(int))
    promise = {"accuracy": "within 5% of net", "p99": "2 s", "load": load}
    file = {
        "name": "shop",
        "models": {"net": net},
        "data": "data.npz",
        "machines": ["aws/g4dn.xlarge"],
        "promise": promise,
    }
    (folder / "coe.yaml").write_text(yaml.safe_dump(file | keys))
    return coe.open(folder)


def graph(path: Path) -> None:
    """Write `Sign` as an ONNX graph: one product with a matrix of 4 x 2."""
    import onnx
    from onnx import TensorProto, helper, numpy_helper

    weights = numpy_helper.from_array(np.array([[-9, 9], [0, 0], [0, 0], [0, 0]], dtype=np.float32), "w")
    x, y = (helper.make_tensor_value_info(name, TensorProto.FLOAT, ["n", n]) for name, n in (("x", 4), ("y", 2)))
    made = helper.make_graph([helper.make_node("MatMul", ["x", "w"], ["y"])], "sign", [x], [y], [weights])
    onnx.save(helper.make_model(made, opset_imports=[helper.make_opsetid("", 17)], ir_version=9), path)
