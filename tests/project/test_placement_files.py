"""The files in `cluster_configs/placements` give the placement and the prices that they state."""

from __future__ import annotations

import copy
from pathlib import Path

import pytest
import yaml

import coe
from coe.cost.price_list import shipped_prices
from tests.support.gpu_project import write_gpu_project

FILES = sorted((Path(__file__).parents[2] / "cluster_configs/placements").iterdir())
MODELS = {"first": "gpu_models:small", "second": "gpu_models:small", "large": "gpu_models:large"}
GPUS = {"aws": ["T4", "T4", "L4"], "gcp": ["T4", "L4", "L4"], "own-gpus": ["T4", "T4", "RTX-4090"]}


def usd_per_hour_of_one_node_each(name: str) -> float:
    listed = {offer.node_type: offer.usd_per_hour for offer in shipped_prices().offers}
    return {
        "aws": listed["g4dn.xlarge"] + 0.70,
        "gcp": 0.9 * (listed["n1-standard-4-t4"] + listed["g2-standard-4"]),
        "own-gpus": 0.20 + 0.35,
    }[name]


@pytest.mark.slow
@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_a_copied_file_is_planned_on_its_gpus_at_its_prices(path: Path, tmp_path: Path) -> None:
    timing = {"core": {1: "20 s"}} | {gpu: {1: "5 ms"} for gpu in GPUS[path.stem]}
    folder = write_gpu_project(
        tmp_path / "project",
        models=MODELS,
        cascade=[{"ask": ["first", "second"], "answer_if": "all agree and confidence >= 0.95"}, "large"],
        timings={model: copy.deepcopy(timing) for model in MODELS},
        **yaml.safe_load(path.read_text()),
    )

    plan = coe.open(folder).plan()

    placed = {(placement.member, plan.device(placement).accelerator) for placement in plan.placements}
    assert placed == set(zip(MODELS, GPUS[path.stem], strict=True))
    assert plan.cost.usd_per_hour_allocation == pytest.approx(usd_per_hour_of_one_node_each(path.stem), rel=1e-4)
