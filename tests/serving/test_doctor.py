"""The doctor's findings for a healthy cluster, a sick one, and no cluster at all."""

from __future__ import annotations

from contextlib import nullcontext
from importlib import metadata
from pathlib import Path

import pytest

from coe.cli.main import run
from coe.deploy import doctor
from coe.deploy.doctor import REQUIRED, DoctorReport, NodeReport, _findings_here, _findings_there, examine
from coe.io.storage import files
from coe.project.running import RunningService
from coe.project.starter import write_starter
from coe.serving.cluster import applications, served_plans
from coe.serving.cluster.labels import SERVE_ENV
from coe.serving.cluster.pending import DeploymentState
from coe.serving.cluster.pending_replicas import PendingDeployment
from coe.serving.cluster.service import Rollout
from coe.utils.release import release_id
from tests.project.stand_in_cluster import use_head_folder
from tests.support import plan_case

HERE = {"python": "3.12.1", "ray": "2.60.0", "coe": "1.0"}


def node(**changes: object) -> NodeReport:
    keys: dict[str, object] = {
        "node_type": "t4",
        "address": "10.0.0.1",
        "is_head": False,
        "cpus": 4.0,
        "gpus": 1.0,
        "accelerators": ("T4",),
        "cpu_share": None,
        "versions": HERE,
        "missing_settings": (),
    }
    return NodeReport.model_validate({**keys, **changes})


def test_without_a_cluster_it_speaks_of_this_machine() -> None:
    report = examine()
    assert report.nodes == ()
    assert set(REQUIRED) < set(report.versions)
    assert "cluster   not checked" in report.text
    assert report.is_healthy


def test_the_local_cluster_is_healthy(ray_session: str) -> None:
    report = examine(ray_session)
    assert report.is_healthy, report.text
    by_type = {n.node_type: n for n in report.nodes}
    assert set(by_type) == {"router", "t4", "a100"}
    assert by_type["router"].is_head
    assert by_type["t4"].cpu_share == "0.2"
    assert by_type["a100"].accelerators == ("A100",)
    assert by_type["t4"].missing_settings == ()
    assert "1 × t4: 2 CPUs, 1 × T4, simulated by 0.2 of a core each" in report.text
    assert DoctorReport.model_validate_json(report.model_dump_json()) == report


def test_nodes_may_have_the_program_as_a_folder_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    """As those have it that our own cluster files start: on the import path, and not installed."""
    here, version = doctor._versions(), metadata.version

    def installed(package: str) -> str:
        if package == "coe":
            raise metadata.PackageNotFoundError(package)
        return version(package)

    monkeypatch.setattr(metadata, "version", installed)
    assert _findings_there((node(versions=doctor._versions()),), here) == []


def test_missing_settings_labels_and_versions_are_problems() -> None:
    setting = "RAY_SERVE_THROUGHPUT_OPTIMIZED"
    sick = (
        node(missing_settings=(setting,)),
        node(node_type="", address="10.0.0.2", accelerators=()),
        node(node_type="", address="10.0.0.3"),
        node(node_type="silent", versions={}, missing_settings=tuple(SERVE_ENV)),
        node(node_type="old", versions={**HERE, "ray": "2.50.0"}),
    )
    texts = [f"{f.text}; {f.remedy}" for f in _findings_there(sick, HERE)]
    for part in (
        "1 node (10.0.0.2) with GPUs of an unknown type",
        "1 node (silent) did not run a task",
        f"2 nodes (t4, silent) started without {setting}",
        f"set {setting}=1 before `ray start`",
        "1 node (old) with ray 2.50.0, while this machine has 2.60.0",
    ):
        assert any(part in text for text in texts), part


def test_one_machine_is_a_whole_cluster_unless_it_offers_no_resources() -> None:
    cpu_head = node(is_head=True, gpus=0.0, accelerators=())
    assert _findings_there((node(is_head=True),), HERE) == []
    assert _findings_there((cpu_head,), HERE) == []

    findings = _findings_there((cpu_head.model_copy(update={"cpus": 0.0}),), HERE)
    assert [f.text for f in findings] == ["no node of the cluster offers CPUs or GPUs to run models on"]


@pytest.mark.parametrize(("package", "version"), [("ray", "2.54.0"), ("ray", "2.999.0"), ("ray", "3.0.0.dev0")])
def test_an_untested_version_is_named_here_and_on_nodes(package: str, version: str) -> None:
    tested = doctor._versions() | {"ray": "2.60.0", "uvicorn": "0.58.0"}
    untested = tested | {package: version}

    def named(findings):
        return [f.text.partition(" is untested")[0] for f in findings if " is untested" in f.text]

    assert named(_findings_here(tested)) == []
    assert named(_findings_here(untested)) == [f"{package} {version} on this machine"]

    nodes = (node(versions=untested), node(versions=untested), node(node_type="l4", versions=tested))
    assert named(_findings_there(nodes, tested)) == [f"{package} {version} on 2 nodes (t4)"]
    assert named(_findings_there(nodes, untested)) == [], "already reported for this machine"


def test_in_a_projects_folder_it_looks_at_the_running_service(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Models that are missing, what the service itself says, and the alarm that sent the reader here."""
    plan = {"name": tmp_path.name, "pool": {"members": []}}
    write_starter(tmp_path)
    state = RunningService(url="http://127.0.0.1:8000", address="127.0.0.1:1", where="local", owns_cluster=False)
    (tmp_path / ".coe").mkdir()
    files.write(tmp_path / ".coe/service.json", state)
    replies = {
        "http://127.0.0.1:8000/readyz": (503, '{"missing": ["tier 1 needs 1 of 1 models; down: large"]}'),
        "http://127.0.0.1:8000/live.json": (200, '{"alarms": ["Likely cause: calls failed. Next: coe doctor"]}'),
    }
    router = node(node_type="router-here", is_head=True, gpus=0.0, accelerators=(), versions=doctor._versions())
    monkeypatch.setattr(doctor, "connected", lambda address: nullcontext(address))
    served = {"status": "RUNNING", "deployments": {"router": {"deployment_config": {"user_config": {"plan": plan}}}}}
    details = {"applications": {tmp_path.name: served}}
    monkeypatch.setattr(applications, "serve_details", lambda: details)
    monkeypatch.setattr(served_plans, "served_applications", applications.applications)
    use_head_folder(monkeypatch, tmp_path / ".head", lambda: state.address)
    monkeypatch.setattr(doctor, "read_nodes", tuple)
    monkeypatch.setattr(doctor, "_nodes", lambda *_: (router,))
    monkeypatch.setattr(doctor, "head", lambda: "")
    monkeypatch.setattr(doctor, "read_autoscaler", lambda: None)
    monkeypatch.setattr(doctor, "pending_deployments", lambda *_: [])
    monkeypatch.setattr(doctor, "rollout", lambda _: Rollout(ready=("first",), waiting=("large",)))
    monkeypatch.setattr(doctor, "ask", lambda url, **_: replies[url])
    monkeypatch.chdir(tmp_path)
    assert run(["doctor"]) == 0
    printed = capsys.readouterr().out
    for line in (
        "service   http://127.0.0.1:8000, 1 of 2 models are ready, waiting for large; deployed by an unknown",
        f"hint      the service still runs an unknown release of coe, but {release_id()} is installed here;",
        "problem   large is missing replicas; check Ray's logs, fix the cause, then run: coe up",
        "problem   http://127.0.0.1:8000 is not ready: tier 1 needs 1 of 1 models; down: large; check",
        "problem   Likely cause: calls failed. Next: coe doctor; for details, check",
    ):
        assert line in printed
    assert "to run models on" not in printed, "the service has the nodes that it needs"
    served["deployments"] = {"Hello": {"deployment_config": {}}}
    assert run(["doctor"]) == 0
    printed = capsys.readouterr().out
    assert "problem   the cluster no longer serves this project" in printed
    assert "are ready" not in printed, "these are another team's models"


def test_the_next_limit_is_told_and_a_load_near_it_is_a_finding(tmp_path: Path) -> None:
    plan = plan_case.planned()
    files.write(tmp_path / "plan.yaml", plan)
    assert (
        "limit     on the nodes of the latest plan, at about" in doctor.examine(plan_file=tmp_path / "plan.yaml").text
    )
    assert not doctor.examine(plan_file=tmp_path / "none.yaml").next_limit
    limit = doctor._limit_in_service(plan.model_dump(), (node(node_type=plan.router.node_type, connections=5),))
    assert limit is not None
    for share, count in ((0.5, 0), (0.9, 1)):
        view = {"windows": [{"name": "minute", "rate_per_s": share * limit.rate_per_s}]}
        found = list(doctor._findings_of_dashboard(view, "logs", limit))
        assert len(found) == count
    assert "90% of the load at which" in found[0].text
    assert "all 5 connections" in found[0].text


def test_missing_extras_are_hints(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    versions = {"ray": "2.60.0", "torch": "2.5", "safetensors": "1", "scikit-learn": "missing"}
    (hint,) = _findings_here(versions)
    assert hint.level == "hint"
    assert hint.remedy == "pip install scikit-learn"


def test_a_pending_deployment_is_reported_once_whatever_the_wording(monkeypatch: pytest.MonkeyPatch) -> None:
    pending = [
        PendingDeployment(f"{name}@l4", name, DeploymentState({}), "an l4", False) for name in ("small", "large")
    ]
    monkeypatch.setattr(doctor, "read_autoscaler", lambda: None)
    monkeypatch.setattr(doctor, "pending_deployments", lambda *_: pending)

    for text in ("large waits for an l4", "an earlier cause"):
        view = {"alerts": [{"kind": "pending_replicas", "subject": "large@l4", "text": text}]}
        (finding,) = doctor._pending_replicas("shop", view)
        assert finding.text.startswith("small has pending replicas")
