"""Two cascades with equal model names in one application, each with its own answers, dashboard, updates and bill."""

import json
import os
from pathlib import Path

import httpx
import pytest
import yaml

from coe.serving.cluster.local_cluster import free_port
from tests.serving.service_case import wait_until
from tests.serving.sleeping_case import placed, read_loads, row, servers, write_model, write_project
from tests.support.stock_cluster import HTTP_OPTIONS

pytestmark = [pytest.mark.serving, pytest.mark.long]

API = """
from fastapi import FastAPI, Request, Response
from ray import serve

import coe

api = FastAPI()

@serve.deployment(max_surge_percent=100, ray_actor_options={{"num_cpus": 0}})
@serve.ingress(api)
class Api:
    def __init__(self, **cascades):
        self.cascades = cascades

    @api.post("/{{name}}")
    async def classify(self, name: str, rows: list[list[int]]) -> list[int]:
        reply = await self.cascades[name].predict.remote(rows)
        return [int(answer["answer"]) for answer in reply["answers"]]

    @api.get("/{{name}}/{{page:path}}")
    async def dashboard(self, name: str, page: str, request: Request) -> Response:
        return await self.cascades[name].dashboard.remote(page, request.url.query, request.headers)

projects = {{name: coe.open(f"{root}/{{name}}/project") for name in {order}}}
app = Api.bind(**{{name: project.bind(prefix_names=name == "spam") for name, project in projects.items()}})
"""
ROWS = {"shop": [row(number) for number in range(8)], "spam": [row(number) for number in range(6)]}


def write_opposite_model(folder, name, version=1):
    write_model(folder, name, version=version)
    path = folder / f"{name}.py"
    path.write_text(path.read_text().replace("[rows[:, 0].astype(int)]", "[1 - rows[:, 0].astype(int)]"))


def write_projects(root):
    """Write two projects, of which `spam` answers the opposite of `shop`."""
    folders = {}
    for name in ROWS:
        (root / name).mkdir()
        placement = placed(small=(1, 0.5), large=(1, 0.5))
        folders[name] = write_project(
            root / name / "project", ["small"], gpus=2, rate_per_s=1, placement=placement, name=name
        )

    rows = "".join(f"{a},{b},{c},{1 - a}\n" for a, b, c in map(row, range(2000)))
    (folders["spam"] / "rows.csv").write_text("x,unsure,number,label\n" + rows)
    for model in ("small", "large"):
        write_opposite_model(folders["spam"], model)
    return folders


def check_answers(client):
    assert client.post("/shop", json=ROWS["shop"]).json() == [label for label, *_ in ROWS["shop"]]
    assert client.post("/spam", json=ROWS["spam"]).json() == [1 - label for label, *_ in ROWS["spam"]]


def check_pages(client, name):
    page = client.get(f"/{name}/")
    assert (page.status_code, "content-security-policy" in page.headers) == (200, True)
    assert client.get(f"/{name}/plan").json()["name"] == name
    assert client.get(f"/{name}/live.json").status_code == 200
    assert client.get(f"/{name}/report").json()["served"]["answered"] == len(ROWS[name])
    assert client.get(f"/{name}/report?format=html").headers["content-type"].startswith("text/html")
    assert "coe_" in client.get(f"/{name}/metrics").text
    assert client.get(f"/{name}/predict").status_code == 404


def test_two_cascades_are_built_deployed_updated_and_reported(tmp_path):
    folders = write_projects(tmp_path)
    port = free_port()
    (tmp_path / "api.py").write_text(API.format(root=tmp_path, order=["shop", "spam"]))

    with servers(1, gpus=2) as cluster, httpx.Client(base_url=f"http://127.0.0.1:{port}", **HTTP_OPTIONS) as client:
        cluster.output("serve", "build", "api:app", "-o", "config.yaml", cwd=tmp_path)
        config = yaml.safe_load((tmp_path / "config.yaml").read_text())
        config |= {"proxy_location": "HeadOnly", "http_options": {"host": "127.0.0.1", "port": port}}
        python_path = os.pathsep.join([str(tmp_path), str(Path(__file__).parents[2])])
        config["applications"][0]["runtime_env"] = {"env_vars": {"PYTHONPATH": python_path}}
        (tmp_path / "config.yaml").write_text(yaml.safe_dump(config))

        cluster.output("serve", "deploy", "config.yaml", cwd=tmp_path)
        application = cluster.settled("app1")
        assert application["status"] == "RUNNING", application["message"]
        for name in ROWS:
            wait_until(lambda name=name: client.get(f"/{name}/readyz").status_code == 200)

        check_answers(client)
        for name in ROWS:
            check_pages(client, name)

        # In the other order, each keeps its deployments, and only the changed model restarts.
        write_opposite_model(folders["spam"], "small", version=2)
        (tmp_path / "api.py").write_text(API.format(root=tmp_path, order=["spam", "shop"]))
        cluster.output("serve", "run", "--non-blocking", "--name=app1", "api:app", cwd=tmp_path)

        assert cluster.applications()["app1"]["deployments"].keys() == application["deployments"].keys()
        assert [model for model, *_ in read_loads(folders["spam"], 2)] == ["small"]
        check_answers(client)

        # A report covers the current plan, which is a new one only for `spam`.
        for name, rounds in {"shop": 2, "spam": 1}.items():
            report = json.loads(cluster.output("coe", "report", folders[name], "--json"))
            assert report["served"]["answered"] == rounds * len(ROWS[name])
