"""Two projects and another team's application on one cluster: each changes without the others."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Any

import httpx
import pytest
from ray.serve.context import _get_global_client
from ray.serve.schema import ServeDeploySchema

import coe
from coe.deploy.services import shutdown
from coe.errors import Unavailable
from coe.opening import kind_of
from coe.serving.cluster.applications import applications, end
from coe.serving.cluster.package import publish
from coe.serving.replica_discovery import running_replicas
from tests.gateway.gateway_case import wait_until
from tests.gateway.provider_case import Provider, running
from tests.project.gateway_case import CHEAP, project
from tests.project.hosted_projects import HOSTED
from tests.serving.conftest import ServePorts

pytestmark = pytest.mark.serving

THEIRS = """
from ray import serve

@serve.deployment(ray_actor_options={"num_cpus": 0})
class Hello:
    async def __call__(self, request):
        return "hello of another team"

app = Hello.bind()
"""


def deploy_theirs(folder: Path, *names: str) -> None:
    """As `serve deploy` does with another team's file."""
    (folder / "theirs").mkdir(exist_ok=True)
    (folder / "theirs/hello.py").write_text(THEIRS)
    entry = {
        "import_path": "hello:app",
        "runtime_env": {"working_dir": publish(folder / "theirs", str(folder / "code"))},
    }
    entries = [{"name": name, "route_prefix": f"/{name}", **entry} for name in names]
    _get_global_client().deploy_apps(ServeDeploySchema.model_validate({"applications": entries}))


@pytest.mark.long
def test_each_project_changes_without_the_others(ray_session: str, ports: ServePorts, tmp_path: Path) -> None:
    rows = [f"My invoice number {n} is wrong,{'billing' if n % 10 else 'technical'}" for n in range(400)]
    tickets, chats = tmp_path / "tickets", tmp_path / "chats"
    tickets.mkdir()
    (tickets / "tickets.csv").write_text("\n".join(["text,label", *rows]) + "\n")
    port, url = ports.http, f"http://127.0.0.1:{ports.http}"
    provider = Provider(answers={**CHEAP, "gpt-4o-mini": "billing", "gpt-4o": "billing"})

    def asked(path: str, body: dict[str, Any] | None = None) -> int:
        return httpx.request("GET" if body is None else "POST", f"{url}{path}", json=body, timeout=30).status_code

    def all_answer() -> bool:
        predicted = asked("/predict", {"items": [{"input": "My invoice is wrong"}]})
        return [predicted, asked("/chats/v1/models"), asked("/hello")] == [200] * 3

    with running(provider) as there:
        text = HOSTED.replace("URL", f"{there}/v1").replace("PORT", str(port))
        (tickets / "coe.yaml").write_text(text)
        found = coe.open(tickets, go_on=lambda _: True)
        second = project(chats, there, port)
        try:
            kind_of(found).up(address=ray_session)
            deploy_theirs(tmp_path, "hello")
            with pytest.raises(
                Unavailable, match=r"it already uses the route /\. .*`service: \{route_prefix: /chats\}`"
            ):
                kind_of(second).up(address=ray_session)
            named = (chats / "coe.yaml").read_text().replace("service: {", "service: {route_prefix: /chats, ")
            (chats / "coe.yaml").write_text(named)
            second = coe.open(chats)
            assert kind_of(second).up(address=ray_session).url == f"{url}/chats"
            assert applications().keys() == {found.name, "chats", "hello"}
            wait_until(all_answer, 60)

            before = running_replicas(found.name)
            (tickets / "coe.yaml").write_text(text.replace("gpt-4o-mini, at", "gpt-4o-mini, temperature: 0.5, at"))
            told = list[str]()
            kind_of(coe.open(tickets, go_on=lambda _: True)).up(address=ray_session, notify=told.append)
            after = running_replicas(found.name)
            changed = {name for name in before if set(before[name]) != set(after[name])}
            assert {name.partition("@")[0] for name in changed} == {"mini"}, "the router and the other model go on"
            assert any("without downtime: mini" in line for line in told)

            deploy_theirs(tmp_path, "hello", "more")  # their next file does not have ours
            assert all_answer()
            assert shutdown.down(second)
            assert applications().keys() == {found.name, "hello", "more"}

            # turning autoscaling on leaves the others alone too
            (tickets / "coe.yaml").write_text(text.replace(f"{{port: {port}}}", f"{{port: {port}, scaling: {{}}}}"))
            kind_of(coe.open(tickets, go_on=lambda _: True)).up(address=ray_session)
            assert applications().keys() == {found.name, "hello", "more"}
            assert [asked("/hello"), asked("/more"), asked("/v1/models")] == [200] * 3
        finally:
            for name in applications():
                end(name)
            shutil.rmtree(Path.home() / f".coe/{found.name}", ignore_errors=True)
