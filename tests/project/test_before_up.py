"""`coe up` checks all that it can before anything is started, and leaves nothing behind where it fails."""

from __future__ import annotations

import socket
import zipfile
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path

import pytest
import ray
import yaml
from ray.serve.schema import ServeApplicationSchema

import coe
from coe.deploy.services import rollout
from coe.deploy.up import deployment, target_nodes, up, verification
from coe.errors import InvalidInput, Unavailable
from coe.gateway.hosting.deployment import missing_machines
from coe.gateway.project import deployment as routes_deployment
from coe.io.storage import files
from coe.io.storage.files import to_yaml, write_text
from coe.opening import kind_of
from coe.project.running import RunningService
from coe.project.store_entries import STATE
from coe.serving.cluster import applications, local_cluster, service
from coe.serving.cluster.labels import NODE_TYPE_LABEL
from coe.serving.cluster.local_cluster import ClusterState, NodeProcess
from coe.serving.cluster.nodes import living
from coe.utils.release import release_id
from tests.project.gateway_case import project
from tests.project.stand_in_cluster import use_head_folder
from tests.support.fleet_case import aws_plan
from tests.support.starter_case import write_quick_starter


@pytest.fixture(autouse=True)
def _no_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nothing may be started here."""

    def started(*_: object, **__: object) -> None:
        pytest.fail("a cluster was started")

    monkeypatch.setattr(local_cluster, "up", started)
    monkeypatch.setattr(ray, "init", started)
    monkeypatch.setattr(applications, "serve_details", dict)
    monkeypatch.setattr(deployment, "application_details", dict)
    monkeypatch.setattr(deployment, "read_nodes", list)
    monkeypatch.delenv("RAY_ADDRESS", raising=False)


def changed_at_once(project: coe.Project, _config: object, state: RunningService, _tell: object) -> RunningService:
    """Serve has done what it should."""
    files.write(project.cache.path(STATE), state)
    return state


@pytest.fixture
def taken() -> Iterator[int]:
    """A port on which a program listens."""
    with socket.create_server(("127.0.0.1", 0)) as program:
        yield program.getsockname()[1]


def test_port_in_use_is_rejected(tmp_path: Path, taken: int) -> None:
    told = rf"service.port: port {taken} is already in use; set `service: \{{port: \d+\}}` in coe.yaml"
    with pytest.raises(InvalidInput, match=told):
        kind_of(project(tmp_path / "routes", "http://127.0.0.1:9", taken)).up(local=True)
    (tmp_path / "classifier").mkdir()
    write_unmonitored_starter(tmp_path / "classifier")
    with (tmp_path / "classifier/coe.yaml").open("a") as file:
        file.write(f"\nservice: {{port: {taken}}}\n")
    with pytest.raises(InvalidInput, match=told):
        kind_of(coe.open(tmp_path / "classifier")).up(local=True)


def test_the_projects_own_service_keeps_its_port(tmp_path: Path, taken: int, monkeypatch: pytest.MonkeyPatch) -> None:
    found = project(tmp_path, "http://127.0.0.1:9", taken)
    state = RunningService(url=f"http://127.0.0.1:{taken}", address="a:1", where="gateway", owns_cluster=True)
    monkeypatch.setattr(rollout, "running", lambda _: state)
    rollout.refuse_taken_ports(found)
    monkeypatch.setattr(rollout, "running", lambda _: state.model_copy(update={"url": "http://127.0.0.1:1"}))
    with pytest.raises(InvalidInput, match="is already in use"):
        rollout.refuse_taken_ports(found)


def write_unmonitored_starter(folder: Path) -> None:
    """Write the starter without audits, which cannot be sized for a substituted plan of other models."""
    write_quick_starter(folder)
    changed(folder, ("monitoring: audits", "monitoring: null"))


def changed(folder: Path, *changes: tuple[str, str]) -> coe.Project:
    """The project after changes of its file."""
    text = (folder / "coe.yaml").read_text()
    for old, new in changes:
        assert old in text
        text = text.replace(old, new)
    (folder / "coe.yaml").write_text(text)
    return coe.open(folder)


def test_all_model_and_route_errors_are_reported_together(tmp_path: Path) -> None:
    project(tmp_path, "http://127.0.0.1:9", local_cluster.free_port())
    found = changed(tmp_path, ("[mini,", "[minni,"), ("gpt-4.1-nano", "my-own-model"))
    with pytest.raises(
        InvalidInput, match=r"models.nano: has no price(.|\n)*routes: gpt-4o.ask: .*'minni'; known models"
    ):
        kind_of(found).up(local=True)


def test_missing_keys_tokens_and_judges_are_named_at_once(tmp_path: Path) -> None:
    project(tmp_path, "http://127.0.0.1:9", local_cluster.free_port())
    changes = (
        ("gpt-4o-mini,", "gpt-4o-mini, key: NO_SUCH_KEY,"),
        ("3%}", "3%, judge: 'no_such_module:judge'}"),
        ("service: {", "service: {access: {tokens: none.yaml}, "),
    )
    with pytest.raises(InvalidInput) as raised:
        kind_of(changed(tmp_path, *changes)).up(local=True)
    told = str(raised.value)
    assert all(
        name in told for name in ("models.mini.key: NO_SUCH_KEY does not contain a key", "no_such_module", "none.yaml")
    )


@pytest.mark.parametrize(
    ("service", "why"),
    [("access: {tokens: none.yaml}", "none.yaml"), ("host: 0.0.0.0", "is reachable from other hosts")],
)
def test_the_settings_of_a_classifier_are_checked_too(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, service: str, why: str
) -> None:
    write_unmonitored_starter(tmp_path)
    monkeypatch.setattr(coe.Project, "plan", lambda _: aws_plan())
    with (tmp_path / "coe.yaml").open("a") as file:
        file.write(f"\nservice: {{port: {local_cluster.free_port()}, {service}}}\n")
    with pytest.raises(InvalidInput, match=why):
        kind_of(coe.open(tmp_path)).up(local=True)


@pytest.mark.slow
def test_service_listens_publicly_only_with_tokens_and_routers_off_the_head(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A router listens on the service's address, and the proxy on the head must reach it."""
    write_unmonitored_starter(tmp_path)
    (tmp_path / "tokens.yaml").touch()
    (tmp_path / ".coe").mkdir()
    label = {NODE_TYPE_LABEL: aws_plan().router.node_type}
    head = {
        "NodeID": "head",
        "Alive": True,
        "NodeManagerAddress": "10.0.0.1",
        "Resources": {service.HEAD: 1.0},
        "Labels": label,
    }
    nodes = [head]
    monkeypatch.setattr(ray, "nodes", lambda: nodes)
    monkeypatch.setattr(target_nodes, "connected_nodes", lambda *_: living(nodes))
    monkeypatch.setattr(ray.util, "get_node_ip_address", lambda: "10.0.0.9")
    monkeypatch.setattr(service.Matching, "missing", lambda _: {})
    monkeypatch.setattr(up, "connected", nullcontext)
    use_head_folder(monkeypatch, tmp_path / ".head")
    monkeypatch.setattr(deployment, "packages", lambda *_, **__: {"router": "gcs://code.zip"})
    monkeypatch.setattr(verification, "faults", lambda *_: {})
    monkeypatch.setattr(verification, "wait_for_hung_replicas", lambda *_: None)
    monkeypatch.setattr(up, "change_to", changed_at_once)
    monkeypatch.setattr(coe.Project, "plan", lambda _: aws_plan())

    def addresses() -> tuple[str, str]:
        """The one on which the service listens, and the one for clients."""
        state = kind_of(coe.open(tmp_path)).up(address="10.0.0.1:6379")
        return yaml.safe_load((tmp_path / ".coe/serve.yaml").read_text())["http_options"]["host"], state.url

    assert addresses() == ("127.0.0.1", "http://127.0.0.1:8000")
    nodes.append({**head, "NodeID": "other", "NodeManagerAddress": "10.0.0.2", "Resources": {}})
    with pytest.raises(
        InvalidInput, match="so anyone could send queries at your expense; set `service: {access: {tokens"
    ):
        addresses()
    with (tmp_path / "coe.yaml").open("a") as file:
        file.write("\nservice: {access: {tokens: tokens.yaml}}\n")
    assert addresses() == ("0.0.0.0", "http://10.0.0.1:8000")
    with pytest.raises(
        InvalidInput, match="service.host: must be an address that routers on worker nodes.*got 127.0.0.1"
    ):
        kind_of(changed(tmp_path, ("service: {", "service: {host: 127.0.0.1, "))).up(address="10.0.0.1:6379")


def test_error_lists_missing_and_available_nodes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Ray names an accelerator in a label or in a resource. Self-hosted servers need our label; cascades do not."""
    write_unmonitored_starter(tmp_path)
    plan = aws_plan()
    types = {plan.offer(n.node_type).accelerator: n.node_type for n in plan.nodes}
    (card,) = [name for name in types if not name.startswith("CPU")][:1]
    nodes = [
        {"Labels": {}, "Resources": {service.HEAD: 1.0}},
        {"Labels": {"ray.io/accelerator-type": card}, "Resources": {"GPU": 1.0}},
        {"Labels": {}, "Resources": {"GPU": 1.0, "CPU": 8.0, "accelerator_type:V100": 1.0}},
    ]
    nodes = [
        {**node, "Alive": True, "NodeID": str(n), "NodeManagerAddress": f"10.0.0.{n}"}
        for n, node in enumerate(nodes, 1)
    ]
    monkeypatch.setattr(ray, "nodes", lambda: nodes)
    monkeypatch.setattr(target_nodes, "connected_nodes", lambda *_: living(nodes))
    monkeypatch.setattr(up, "connected", nullcontext)
    use_head_folder(monkeypatch, tmp_path / ".head")
    monkeypatch.setattr(coe.Project, "plan", lambda _: plan)
    with pytest.raises(
        Unavailable, match=r"2 x g5.xlarge \(1 A10G\).*1 V100 and 8 CPUs, which matches nothing under `machines`"
    ):
        kind_of(coe.open(tmp_path)).up(address="10.0.0.1:6379")
    told = missing_machines(plan, {n.node_type: n.count for n in plan.nodes}, service.unlabelled_nodes())
    assert f"10.0.0.1 (no accelerator): --labels coe.dev/node-type={plan.router.node_type}" in told
    assert f"10.0.0.2 ({card}): --labels coe.dev/node-type={types[card]}" in told
    assert "10.0.0.3 (V100): not in this plan" in told


def test_a_gateway_runs_on_the_head_with_the_functions_of_its_routes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    project(tmp_path, "http://127.0.0.1:9", local_cluster.free_port())
    (tmp_path / "mine.py").write_text("def better(request, cheap, expensive): return 'same'")
    found = changed(tmp_path, ("3%}", "3%, judge: 'mine:better'}"))
    heads = iter(["10.0.0.1"])
    monkeypatch.setattr(service, "head", lambda: next(heads, ""))
    monkeypatch.setattr(routes_deployment, "connected", lambda _: nullcontext())
    use_head_folder(monkeypatch, tmp_path / ".head")
    monkeypatch.setattr(routes_deployment, "change_to", changed_at_once)
    with pytest.raises(
        Unavailable, match=r"head node is 10.0.0.1; copy this folder to 10.0.0.1 and run `coe up` there"
    ):
        kind_of(found).up(address="10.0.0.1:6379")
    kind_of(found).up(address="127.0.0.1:6379")
    assert (tmp_path / ".coe/.gitignore").read_text() == "*\n", "the folder may hold the token of a cluster"
    (application,) = yaml.safe_load((tmp_path / ".coe/serve.yaml").read_text())["applications"]
    ServeApplicationSchema.model_validate(application)
    assert application["deployments"][0]["ray_actor_options"]["resources"] == {"node:__internal_head__": 0.001}
    environment = application["deployments"][0]["ray_actor_options"]["runtime_env"]
    with zipfile.ZipFile(environment["working_dir"].removeprefix("file://")) as code:
        assert code.namelist() == ["project/mine.py"]


@pytest.mark.parametrize(
    ("ran_before", "port_before", "release", "expected"),
    [
        (False, None, release_id(), "down up deploy down"),
        (True, None, release_id(), "deploy"),
        (True, 1, release_id(), "down up deploy down"),
        (True, None, "0.1.9", "down up deploy down"),
        (True, None, f"{coe.__version__}+000000000000", "down up deploy down"),
        (True, None, None, "down up deploy down"),
    ],
    ids=[
        "first",
        "again",
        "another port",
        "another release",
        "other code of the same version",
        "0.2.0, which did not name itself",
    ],
)
def test_only_a_cluster_that_was_started_for_a_failed_deployment_ends(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    ran_before: bool,
    port_before: int | None,
    release: str | None,
    expected: str,
) -> None:
    port = local_cluster.free_port()
    found, steps = project(tmp_path, "http://127.0.0.1:9", port), list[str]()
    url = f"http://127.0.0.1:{port_before or port}"
    before = RunningService(url=url, address="a:1", where="gateway", owns_cluster=True) if ran_before else None
    head = NodeProcess(node_type="gateway", pid=1, started="")
    environment = {} if release is None else {"env_vars": {rollout.RELEASE_ENV: release}}
    found.cache.make_folder()
    write_text(found.cache.path("serve.yaml"), to_yaml({"applications": [{"runtime_env": environment}]}))
    cluster = ClusterState(name="x", cluster_id="x", address="127.0.0.1:1", temp_dir="x", nodes=(head,))

    def started(*_: object) -> ClusterState:
        steps.append("up")
        return cluster

    def refused(_: str) -> None:
        steps.append("deploy")
        raise Unavailable("no")

    monkeypatch.setattr(local_cluster, "current", lambda _: cluster if ran_before else None)
    monkeypatch.setattr(local_cluster, "up", started)
    monkeypatch.setattr(local_cluster, "down", lambda _: steps.append("down") or 0)
    monkeypatch.setattr(local_cluster, "down_keeping_logs", lambda _: steps.append("down") or "")
    monkeypatch.setattr(routes_deployment, "connected", refused)
    monkeypatch.setattr(rollout, "running", lambda _: before)
    with pytest.raises(Unavailable):
        kind_of(found).up(local=True)
    assert " ".join(steps) == expected


@pytest.mark.slow
def test_failed_deployment_keeps_billing_the_previous_plan(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write_unmonitored_starter(tmp_path)
    (tmp_path / ".coe").mkdir()
    plan = aws_plan()
    dearer = plan.model_copy(update={"workload": plan.workload.model_copy(update={"rate_per_s": 7.0})})
    label = {NODE_TYPE_LABEL: plan.router.node_type}
    head = {
        "NodeID": "head",
        "Alive": True,
        "NodeManagerAddress": "127.0.0.1",
        "Resources": {service.HEAD: 1.0},
        "Labels": label,
    }
    monkeypatch.setattr(ray, "nodes", lambda: [head])
    monkeypatch.setattr(ray.util, "get_node_ip_address", lambda: "127.0.0.1")
    monkeypatch.setattr("coe.deploy.up.target_nodes.connected_nodes", lambda *_: service.living([head]))
    monkeypatch.setattr(service.Matching, "missing", lambda _: {})
    monkeypatch.setattr(up, "connected", nullcontext)
    use_head_folder(monkeypatch, tmp_path / ".head")
    monkeypatch.setattr(deployment, "packages", lambda *_, **__: {"router": "gcs://code.zip"})
    monkeypatch.setattr(verification, "faults", lambda *_: {})
    monkeypatch.setattr(verification, "wait_for_hung_replicas", lambda *_: None)
    monkeypatch.setattr(up, "change_to", changed_at_once)
    monkeypatch.setattr(coe.Project, "plan", lambda _: plan)
    kind_of(coe.open(tmp_path)).up(address="127.0.0.1:6379")
    kept = {name: (tmp_path / ".coe" / name).read_text() for name in ("serve.yaml", "served-plan.yaml", "service.json")}

    def refused(*_: object) -> None:
        raise Unavailable("no")

    monkeypatch.setattr(up, "change_to", refused)
    monkeypatch.setattr(coe.Project, "plan", lambda _: dearer)
    (tmp_path / ".coe/deployment.json").touch()  # an unchecked clone would keep the current release's plan
    for status, changed in ((200, set()), (0, {"serve.yaml"})):
        monkeypatch.setattr(service, "ask", lambda *_, status=status, **__: (status, ""))
        with pytest.raises(Unavailable):
            kind_of(coe.open(tmp_path)).up(address="127.0.0.1:6379")
        assert {name for name in kept if (tmp_path / ".coe" / name).read_text() != kept[name]} == changed
