"""`serve run`, `serve deploy` and `coe up` on a stock Ray cluster: a head and two nodes that state their GPUs as Ray does."""

from __future__ import annotations

import csv
import json
import os
import runpy
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import httpx
import numpy as np
import pytest
import yaml

import coe
from coe.cascade.evaluate import route
from coe.serving.cluster.local_cluster import free_port
from tests.support.stock_cluster import StockCluster, stock_cluster

pytestmark = [pytest.mark.serving, pytest.mark.long]

EXAMPLE = Path(__file__).parents[2] / "deployments" / "digits"
PORT = free_port()
PLACEMENT = {
    "logistic": "aws/g4dn.xlarge",
    "conv": "T4",
    "recurrent": "L4",
    "large": {"machine": "aws/g6.xlarge", "replicas": 1, "share": 0.5},
}


@pytest.fixture(scope="module")
def cluster() -> Iterator[StockCluster]:
    with stock_cluster("T4", "L4") as started:
        yield started


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The networks of the digits example on instance types of the price list, with a written placement."""
    pytest.importorskip("torch", reason="needs torch for the example's networks")
    runpy.run_path(str(EXAMPLE / "models.py"))["write_all"]()
    folder = tmp_path_factory.mktemp("checkout") / "deployments" / "digits"
    shutil.copytree(EXAMPLE, folder, ignore=shutil.ignore_patterns(".coe"))
    changes = {"machines": ["aws/g4dn.xlarge", "aws/g6.xlarge"], "placement": PLACEMENT, "service": {"port": PORT}}
    file = yaml.safe_load((folder / "coe.yaml").read_text()) | changes
    del file["memory_gib"]
    file["promise"]["p99"] = "10 s"  # a busy machine must not make the router give up on a vote
    (folder / "coe.yaml").write_text(yaml.safe_dump(file))
    (folder / "serve.yaml").write_text((folder / "serve.yaml").read_text().replace("8000", str(PORT)))
    coe.open(folder).plan()
    return folder


def assert_answers_as_offline(folder: Path, rows: int | None = None) -> list[tuple[str, int]]:
    project = coe.open(folder)
    held_out, table = project.data.split("test"), project.predictions().split("test")
    offline = route(project.plan().cascade, table)
    served = []
    for batch in range(0, len(table) if rows is None else rows, 16):
        items = [{"input": row.tolist()} for row in held_out.x[batch : batch + 16]]
        reply = httpx.post(f"http://127.0.0.1:{PORT}/predict", json={"items": items}, timeout=60, trust_env=False)
        served += [(each["answer"], each["tier"]) for each in reply.raise_for_status().json()["answers"]]
    expected = [(table.classes[answer], tier + 1) for answer, tier in zip(offline.answer, offline.tier, strict=True)]
    assert served == expected[: len(served)]
    assert {tier for _, tier in served} == {1, 2}
    return served


def test_serve_run_of_a_short_file_answers_as_offline_and_is_billed(cluster: StockCluster, folder: Path) -> None:
    cluster.output("serve", "run", "--non-blocking", "deployments/digits/serve.yaml", cwd=folder.parents[1])
    status = cluster.settled("digits")
    assert status["status"] == "RUNNING", status
    assert {"conv@g4dn.xlarge", "recurrent@g6.xlarge", "large@g6.xlarge"} <= status["deployments"].keys()
    served = assert_answers_as_offline(folder)

    assert "queries answered" in cluster.output("coe", "bench", "--seconds=1", "--load=10/s", cwd=folder)
    text = " ".join(cluster.output("coe", "report", cwd=folder).split())
    assert "1 T4 and 4 CPUs as g4dn.xlarge ($0.526 per hour)" in text, "the assumed prices are named"
    assert "whose cost is NOT included" in text, "the head node has no type under `machines`"

    cluster.output("serve", "shutdown", "--yes")
    shutil.rmtree(folder / ".coe/ledger")
    report = json.loads(cluster.output("coe", "report", "--json", cwd=folder))
    assert report["served"]["answered"] >= len(served)
    assert {row["node_type"] for row in report["nodes"]} == {"g4dn.xlarge", "g6.xlarge"}
    paid = {(row["tier"], row["node_type"]) for row in report["calls"] if row["usd"] > 0}
    assert paid == {(0, "g4dn.xlarge"), (0, "g6.xlarge"), (1, "g6.xlarge")}

    np.savez(folder.parent / "rows.npz", x=coe.open(folder).data.split("test").x)
    on_cluster = ["--certified", "--address", cluster.address, "--yes", "--json"]
    job = json.loads(cluster.output("coe", "score", "../rows.npz", "-o", "../scored.csv", *on_cluster, cwd=folder))
    scored = csv.DictReader((folder.parent / "scored.csv").read_text().splitlines())
    assert [(row["answer"], int(row["tier"])) for row in scored] == served, "`coe score` answers as the service does"
    places = {(line["model"], line["node_type"]) for line in job["lines"] if line["tier"]}
    assert places == {
        ("logistic", "g4dn.xlarge"),
        ("conv", "g4dn.xlarge"),
        ("recurrent", "g6.xlarge"),
        ("large", "g6.xlarge"),
    }

    soon = ["coe", "score", "../rows.npz", "-o", "../soon.csv", "--certified", "--deadline", "5min", "--dry-run"]
    assert "may miss" not in cluster.output(*soon, "--address", cluster.address, cwd=folder), "these nodes are running"
    assert "may miss" in cluster.output(*soon, "--address", f"127.0.0.1:{free_port()}", cwd=folder)


def test_a_missing_folder_or_node_is_one_line_in_serve_status(
    cluster: StockCluster, folder: Path, tmp_path: Path
) -> None:
    greedy = shutil.copytree(folder, tmp_path / "greedy")
    file = yaml.safe_load((greedy / "coe.yaml").read_text())
    file["placement"]["large"] = {"machine": "aws/g5.xlarge", "replicas": 2}
    (greedy / "coe.yaml").write_text(yaml.safe_dump(file))
    applications = [
        {"name": name, "route_prefix": f"/{name}", "import_path": "coe.serve:app", "args": {"project": str(path)}}
        for name, path in {"gone": tmp_path / "gone", "greedy": greedy}.items()
    ]
    config = {
        "proxy_location": "HeadOnly",
        "http_options": {"host": "127.0.0.1", "port": PORT},
        "applications": applications,
    }
    (tmp_path / "serve.yaml").write_text(yaml.safe_dump(config))
    cluster.output("serve", "deploy", tmp_path / "serve.yaml")
    expected = {
        "gone": "args.project: must be a folder with coe.yaml",
        "greedy": "is missing nodes that the plan needs: 2 x g5.xlarge (1 A10G)",
    }
    for name, words in expected.items():
        _, line = cluster.settled(name)["message"].splitlines()
        assert words in line
    cluster.shut_down_serve()


def test_the_written_file_runs_as_its_header_says(cluster: StockCluster, folder: Path, tmp_path: Path) -> None:
    cluster.output("coe", "plan", "--write", tmp_path / "written", cwd=folder)
    moved = (tmp_path / "written").rename(tmp_path / "on-the-head")
    assert "# Run it with: serve run serve.yaml" in (moved / "serve.yaml").read_text()
    cluster.output("serve", "run", "--non-blocking", "serve.yaml", cwd=moved)
    status = cluster.settled("digits")
    assert status["status"] == "RUNNING", status
    assert_answers_as_offline(folder, rows=64)
    cluster.shut_down_serve()


def test_coe_up_and_measuring_work_without_node_labels(cluster: StockCluster, folder: Path, tmp_path: Path) -> None:
    """The plan is for the nodes that are there, at the prices that `coe.yaml` gives them."""
    project = shutil.copytree(folder, tmp_path / "digits")
    file = yaml.safe_load((project / "coe.yaml").read_text())
    file["machines"] = {"cluster": ["aws/m6i.large", {"aws/g4dn.xlarge": 0.2}, "aws/g6.xlarge"]}
    file |= {
        "models": {"conv": file["models"]["conv"]},
        "cascade": "conv",
        "placement": {"conv": "T4"},
        "timings": {},
    }
    file["promise"]["accuracy"] = "within 1% of conv"
    (project / "coe.yaml").write_text(yaml.safe_dump(file))
    plan = json.loads(cluster.output("coe", "plan", "--json", "--measure", cluster.address, cwd=project))
    assert {node["node_type"]: node["usd_per_hour"] for node in plan["nodes"]} == {"g4dn.xlarge": 0.2}
    assert "estimated" in plan["profile_origins"]["conv@g4dn.xlarge"], "times of a simulated GPU are not kept as a T4's"
    assert f":{PORT} is ready" in cluster.output("coe", "up", "--address", cluster.address, cwd=project)
    served = coe.read(project / ".coe" / "served-plan.yaml")
    assert {node.node_type for node in served.nodes} == {"g4dn.xlarge", "m6i.large"}, "the router's head is billed"
    cluster.shut_down_serve()


def test_without_a_cluster_the_builder_starts_ray_and_leaves_the_home_alone(starter: Path, tmp_path: Path) -> None:
    project, home = shutil.copytree(starter, tmp_path / "points"), tmp_path / "home"
    home.mkdir()
    with (project / "coe.yaml").open("a") as file:
        file.write(f"service: {{port: {free_port()}}}\n")
    with tempfile.TemporaryDirectory() as sockets:
        alone = StockCluster({"PATH": os.environ["PATH"], "HOME": str(home), "RAY_TMPDIR": sockets})
        done = alone.run("serve", "run", "--non-blocking", "coe.serve:app", cwd=project)
        assert done.returncode == 0, done.stderr[-3000:]
        assert "All models run on this machine" in done.stderr
        assert not list(Path(sockets).rglob("dashboard.log")), "its usage module would contact other hosts"
    assert not (home / ".ray").exists()


def test_the_builder_on_the_command_line(cluster: StockCluster, starter: Path, tmp_path: Path) -> None:
    """The starter's models run on CPUs, and no node is there for them."""
    project = shutil.copytree(starter, tmp_path / "points")

    # With the timings of a fast machine, one node would do, and the head could stand in for it.
    timings = {"large": {"core": {1: "2.8 ms", 64: "160 ms"}}}
    changes = {"machines": ["aws/c7i.large"], "timings": timings, "service": {"port": PORT}}
    (project / "coe.yaml").write_text(yaml.safe_dump(yaml.safe_load((project / "coe.yaml").read_text()) | changes))

    refused = cluster.run("serve", "run", "--non-blocking", "coe.serve:app", f"project={project}")
    assert refused.returncode == 1
    assert "Error: the Ray cluster is missing nodes that the plan needs" in refused.stderr
    assert "Traceback" not in refused.stderr
    cluster.output("serve", "run", "--non-blocking", "coe.serve:app", f"project={project}", "local=true")
    reply = httpx.post(f"http://127.0.0.1:{PORT}/predict", json={"items": [{"input": [0.1] * 8}]}, trust_env=False)
    assert reply.json()["answers"][0]["answer"] == "inside"
    cluster.output("serve", "shutdown", "--yes")
    assert json.loads(cluster.output("coe", "report", "--json", cwd=project))["served"]["answered"] == 1
