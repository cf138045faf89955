"""`coe up` on a cluster that is there already. What it does with `--local` is tested in `test_readme.py`."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import httpx
import openai
import pytest
import yaml

import coe
from coe.deploy.services import shutdown
from coe.errors import InvalidInput, Unavailable
from coe.gateway.project import bills as gateway_bills
from coe.opening import kind_of
from coe.serving.cluster.applications import built, send
from coe.serving.cluster.connection import connected
from coe.serving.cluster.local_cluster import ClusterState
from coe.serving.cluster.service import offers_of_cluster
from coe.serving.replica_discovery import running_replicas
from tests.gateway.gateway_case import wait_until
from tests.gateway.provider_case import Provider, running
from tests.project.gateway_case import CHEAP, project
from tests.project.hosted_projects import HOSTED
from tests.serving.conftest import ServePorts
from tests.support.fleet_case import aws_plan
from tests.support.starter_case import write_quick_starter

pytestmark = pytest.mark.serving


def test_a_process_that_is_connected_to_another_cluster_is_told_so(ray_session: str) -> None:
    with (
        pytest.raises(Unavailable, match=rf"connected to Ray at {ray_session}.*ray.shutdown"),
        connected("127.0.0.1:1"),
    ):
        pass


def test_only_who_has_the_token_can_use_the_cluster(fleet_cluster: ClusterState) -> None:
    """Ray listens on all addresses of this machine, and whoever connects may run anything."""
    code = (
        f"from ray._raylet import GcsClient; print(GcsClient({fleet_cluster.address!r}).get_all_node_info(timeout=30))"
    )

    def tried(mode: str) -> subprocess.CompletedProcess[str]:
        path = str(Path(fleet_cluster.folder) / "ray_token")
        environment = {**os.environ, "RAY_AUTH_MODE": mode, "RAY_AUTH_TOKEN_PATH": path}
        return subprocess.run([sys.executable, "-c", code], env=environment, capture_output=True, text=True)

    assert tried("token").returncode == 0
    stranger = tried("disabled")
    assert stranger.returncode != 0
    assert "token" in stranger.stderr


def test_the_cluster_says_which_machines_it_has(fleet_cluster: ClusterState) -> None:
    """Its node types are made up for tests: they are in no price list, and the message says what to do."""
    with pytest.raises(InvalidInput, match=r"node type 't4' is not in the price list.*accelerator: T4"):
        offers_of_cluster(fleet_cluster.address)


def test_machines_that_the_cluster_lacks_are_named(
    fleet_cluster: ClusterState, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_quick_starter(tmp_path)
    monkeypatch.setattr(coe.Project, "plan", lambda _: aws_plan())
    monkeypatch.setattr(coe.Project, "served_audits", lambda _: None)  # that plan has other models
    with pytest.raises(
        Unavailable, match=r"is missing nodes that the plan needs: .*g5.xlarge.*coe plan --write cluster"
    ):
        kind_of(coe.open(tmp_path)).up(address=fleet_cluster.address)


def test_a_gateway_gives_applications_one_address_and_changes_its_routes_live(
    ray_session: str, ports: ServePorts, tmp_path: Path
) -> None:
    provider = Provider(answers={**CHEAP, "gpt-4o": "Well. The answer is 42"})
    with running(provider) as url:
        found = project(tmp_path, url, ports.http)
        try:
            state = kind_of(found).up(address=ray_session)
            client = openai.OpenAI(base_url=f"{state.url}/v1", api_key="none")

            def answered(route: str) -> bool:
                asked = [{"role": "user", "content": "How much is 6 times 7? End with: The answer is N."}]
                reply = client.chat.completions.create(model=route, messages=asked)
                return reply.choices[0].message.content == "Well. The answer is 42"

            assert answered("gpt-4o"), "at first the expensive model answers"
            before = running_replicas(found.name)
            text = (tmp_path / "coe.yaml").read_text()
            (tmp_path / "coe.yaml").write_text(
                text.replace("\nservice:", "\n  new: {ask: [mini], else: dear}\nservice:")
            )
            found = coe.open(tmp_path)
            kind_of(found).up(address=ray_session)
            wait_until(lambda: [model.id for model in client.models.list()] == ["gpt-4o", "new"])
            assert answered("new")
            broken = yaml.safe_load((tmp_path / ".coe/serve.yaml").read_text())
            broken["applications"][0]["deployments"][0]["user_config"]["routes"]["new"]["else"] = "nobody"
            send(built(broken))
            wait_until(lambda: "nobody" in (httpx.get(f"{state.url}/live.json").json()["problem"] or ""), 30)
            assert answered("new"), "a config that cannot be served changes nothing"
            assert running_replicas(found.name) == before, "without a restart"
        finally:
            assert shutdown.down(found)
    billed = {month.total.name: month.total.requests for month in gateway_bills.report(found).months}
    assert billed == {"gpt-4o": 1, "new": 2}, "also when the gateway is gone"
    assert shutdown.running(found) is None


def typed(folder: Path, *command: str) -> str:
    """The output of a successful command in a process of its own, since this one may be connected to another cluster."""
    done = subprocess.run([sys.executable, "-m", "coe.cli.main", *command], cwd=folder, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return " ".join(done.stdout.split())


@pytest.mark.long
def test_hosted_classifiers_on_a_cluster_are_billed_from_its_own_ledger(
    fleet_cluster: ClusterState, ports: ServePorts, tmp_path: Path
) -> None:
    """The code goes through Ray, the router calls the provider, and its ledger comes back from the router's machine."""
    rows = [f"My invoice number {n} is wrong,{'billing' if n % 10 else 'technical'}" for n in range(400)]
    (tmp_path / "tickets.csv").write_text("\n".join(["text,label", *rows]) + "\n")
    port = ports.http
    written = Path.home() / f".coe/tickets-{port}"
    with running(Provider(answers={"gpt-4o-mini": "billing", "gpt-4o": "billing"})) as url:
        (tmp_path / "coe.yaml").write_text(HOSTED.replace("URL", f"{url}/v1").replace("PORT", str(port)))
        try:
            typed(tmp_path, "up", "--yes", "--address", fleet_cluster.address)
            assert "queries answered at 20/s" in typed(tmp_path, "bench")
        finally:
            typed(tmp_path, "down")
            shutil.rmtree(written, ignore_errors=True)
    project = coe.open(tmp_path)
    report = project.report()
    assert report.served.answered == len(project.data.split("test"))
    assert any("fees of mini" in line.name for line in (*report.usage_lines, *report.other_lines))
    assert str(tmp_path) not in (tmp_path / ".coe/serve.yaml").read_text()
