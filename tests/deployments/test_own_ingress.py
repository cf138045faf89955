"""A bound cascade under the user's own ingress, on a stock Ray cluster with a logical T4 and L4."""

import json
import os
import runpy
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from types import SimpleNamespace

import httpx
import numpy as np
import pytest
import yaml
from sklearn.datasets import load_digits
from sklearn.linear_model import LogisticRegression
from sklearn.svm import SVC

import coe
from coe.serving.cluster.local_cluster import free_port
from tests.support.stock_cluster import BUSY_MACHINE, HTTP_OPTIONS, stock_cluster

pytestmark = pytest.mark.serving

EXAMPLE = Path(__file__).parents[2] / "deployments/own-ingress"
DRIVER = """
import shutil, ray, coe
from ray import serve
from coe.serving.cluster.connection import start_here

@serve.deployment
class Caller:
    def __init__(self, *cascades):
        self.cascade = cascades[0]

    async def __call__(self, items):
        return [answer["answer"] for answer in (await self.cascade.predict.remote(items))["answers"]]

project = coe.open("shop")
application = Caller.bind(project.bind())
assert not ray.is_initialized()

start_here()  # as serve.run would, but without contacting other hosts
serve.start(proxy_location="Disabled")
rows = project.data.x[:200]
assert serve.run(application).remote(rows).result() == project.predict(rows).tolist()

# The application is built again, where the data is absent.
shutil.rmtree("shop/saved-data")
project = coe.open("shop")
assert serve.run(Caller.bind(project.bind())).remote(rows).result() == project.predict(rows).tolist()
serve.shutdown()
"""


def test_binding_starts_no_cluster_and_the_cascade_is_audited_and_billed(tmp_path, monkeypatch):

    x, y = load_digits(return_X_y=True)
    project = coe.Project.create(
        tmp_path / "shop",
        models={"small": LogisticRegression().fit(x[::3] / 16, y[::3]), "large": SVC().fit(x[::3] / 16, y[::3])},
        data=(np.delete(x, np.s_[::3], 0) / 16, np.delete(y, np.s_[::3])),
        machines=["aws/c7i.large"],
        timings={"small": {"core": {1: "0.1 ms", 64: "1 ms"}}, "large": {"core": {1: "10 ms", 64: "600 ms"}}},
        promise={"accuracy": "within 2% of large", "p99": "20 s", "load": "500/s"},
        service={"audits": {"share": 0.5, "usd_per_hour": 100}},
    )
    with tempfile.TemporaryDirectory() as short_folder:
        for name, value in {
            **BUSY_MACHINE,
            "RAY_TMPDIR": short_folder,
            "RAY_ADDRESS": "",
            "HOME": short_folder,
        }.items():
            monkeypatch.setenv(name, value)
        subprocess.run([sys.executable, "-c", DRIVER], cwd=tmp_path, check=True, timeout=600)
        report = project.report()

    assert report.served.answered == 400
    assert report.to_frame("calls")["usd_audits"].sum() > 0


@pytest.mark.long
def test_the_example_is_built_deployed_and_reported(tmp_path):
    pytest.importorskip("torch", reason="needs torch")
    for name in ("train.py", "api.py"):
        shutil.copy(EXAMPLE / name, tmp_path)
    runpy.run_path(str(tmp_path / "train.py"), run_name="__main__")
    project = coe.open(tmp_path / "digits-api")
    rows = project.data.x[:60]
    shutil.rmtree(project.folder / "saved-data")

    with stock_cluster("T4", "L4") as cluster:
        cluster.output("serve", "build", "api:app", "-o", "config.yaml", cwd=tmp_path)
        config = yaml.safe_load((tmp_path / "config.yaml").read_text())
        assert {"name": "router"} in config["applications"][0]["deployments"]

        port = free_port()
        config |= {"proxy_location": "HeadOnly", "http_options": {"host": "127.0.0.1", "port": port}}
        python_path = os.pathsep.join([str(tmp_path), str(EXAMPLE.parents[1])])
        config["applications"][0]["runtime_env"] = {"env_vars": {"PYTHONPATH": python_path}}
        (tmp_path / "config.yaml").write_text(yaml.safe_dump(config))

        cluster.output("serve", "deploy", "config.yaml", cwd=tmp_path)
        application = cluster.settled("app1")
        assert application["status"] == "RUNNING", application["message"]

        with httpx.Client(base_url=f"http://127.0.0.1:{port}", **HTTP_OPTIONS) as client:
            replies = [client.post("/digit", json=row.tolist()).raise_for_status().json() for row in rows]
            assert client.post("/digit", json=[[1]]).status_code == 422
            assert "coe_" in client.get("/metrics").text
            assert client.get("/cascade/plan").json()["name"] == project.name

        replacing = cluster.run("coe", "up", project.folder, "--address", cluster.address)
        report = json.loads(cluster.output("coe", "report", project.folder, "--json"))

    assert [str(reply["digit"]) for reply in replies] == project.predict(rows).tolist()
    assert {reply["tier"] for reply in replies} == {1, 2}

    deployments = {name: placement.deployment for placement in project.plan().placements for name in placement.members}
    for name, gpu in {"first": "T4", "second": "T4", "large": "L4"}.items():
        options = application["deployments"][deployments[name]]["deployment_config"]["ray_actor_options"]
        assert options["label_selector"] == {"ray.io/accelerator-type": f"in({gpu})"}

    assert "is bound inside the application app1" in " ".join(replacing.stderr.split())
    assert report["served"]["answered"] == len(rows)
    assert {"T4", "L4"} <= {node["accelerator"] for node in report["nodes"] if node["usd"] > 0}


def test_a_router_does_not_start_beside_deployments_with_its_names(monkeypatch):
    from coe.serving import serve_cluster

    monkeypatch.setattr(serve_cluster.serve, "get_replica_context", lambda: SimpleNamespace(deployment="router_1"))
    with pytest.raises(coe.InvalidInput, match="bind each project once"):
        serve_cluster.check_deployment_names({})
