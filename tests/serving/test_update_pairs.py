"""Drawn pairs of plans are updated on Ray, and lose as many replicas as in the model of its rollout."""

import json
from pathlib import Path

import pytest

from tests.support.stock_cluster import START_NODE, stock_cluster

pytestmark = [pytest.mark.serving, pytest.mark.long]

SEEDS = (21, 117, 129, 143, 165, 179, 203, 379, 397, 417)
"""The first pairs of up to three nodes and five replicas that hang in the model if they are submitted in one step."""


def test_ray_agrees_with_the_model():
    head = ["--num-gpus=1", "--labels=number=0", "--include-dashboard=false"]
    with stock_cluster(head_options=head, settings={"RAY_enable_worker_prestart": "0"}) as cluster:
        for number in (1, 2):
            options = ["--num-cpus=2", "--num-gpus=1", f"--labels=number={number}"]
            cluster.output(*START_NODE, f"--address={cluster.address}", *options)

        command = ("python", "-m", "tests.serving.light_updates", cluster.address, *map(str, SEEDS))
        output = cluster.output(*command, cwd=Path(__file__).parents[2])

    print(output)
    outcomes = [json.loads(line) for line in output.splitlines() if line.startswith("{")]
    assert {outcome["seed"]: outcome["agrees"] for outcome in outcomes} == dict.fromkeys(SEEDS, True)
