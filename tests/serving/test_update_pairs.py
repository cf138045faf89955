"""Updates on Ray without a spare GPU: drawn pairs of plans beside the model of its rollout, and a real service."""

import json
from pathlib import Path

import pytest
import yaml

from coe.deploy.local_cluster import free_port
from tests.serving.sleeping_case import placed, read_loads, replica_states, servers, traffic, write_model, write_project
from tests.stock_cluster import START_NODE, stock_cluster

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


def test_on_a_full_server_one_model_grows_and_another_is_replaced(tmp_path):
    port = free_port()
    placement = placed(a=(1, 0.75), large=(1, 0.75))
    folder = write_project(tmp_path / "shop", ["a"], gpus=3, rate_per_s=2, placement=placement, service={"port": port})
    write_model(folder, "b")
    serve_run = ("serve", "run", "--non-blocking", "coe.serve:app", "project=.")

    with servers(1, gpus=3) as cluster:
        cluster.output(*serve_run, cwd=folder)

        settings = yaml.safe_load((folder / "coe.yaml").read_text())
        settings["models"] = {"b": "b:predict", "large": "large:predict"}
        settings["timings"]["b"] = settings["timings"].pop("a")
        settings["cascade"][0]["ask"] = ["b"]
        settings["placement"] = placed(b=(1, 0.75), large=(2, 0.875))
        (folder / "coe.yaml").write_text(yaml.safe_dump(settings))

        with traffic(f"http://127.0.0.1:{port}/predict", 1) as queries:
            done = cluster.run(*serve_run, cwd=folder)
        print(done.stderr)

        assert done.returncode == 0
        assert replica_states(cluster) == {("b", "RUNNING"): 1, ("large", "RUNNING"): 2}

    assert "stopping running replicas first: 1 of 1 of a" in done.stderr
    assert "unavailable" not in done.stderr
    assert [model for model, *_ in read_loads(folder, 1)][2:] == ["b", "large", "large"]
    assert {outcome for _, outcome in queries} == {"right"}
