"""A project from its file to a plan; and only what is stale is made again."""

from __future__ import annotations

import json
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
import yaml

import coe
from coe.deploy.up.serve_config import write_cluster_files
from coe.errors import InvalidInput
from coe.io.storage import files
from coe.router.audits import with_alert_threshold
from coe.types import BearerToken, BearerTokens, Profiles
from tests.project.caching_case import steps_of
from tests.support.starter_case import write_quick_starter


@pytest.fixture
def folder(starter: Path, tmp_path: Path) -> Path:
    """A copy of it, with all that was made: the name of the folder is the project's."""
    return Path(shutil.copytree(starter, tmp_path / starter.name))


def edit(folder: Path, old: str, new: str) -> None:
    text = (folder / "coe.yaml").read_text()
    assert old in text
    (folder / "coe.yaml").write_text(text.replace(old, new))


@pytest.mark.slow
def test_starter_project_plans_an_ensemble_that_saves_money(tmp_path: Path) -> None:
    write_quick_starter(tmp_path)
    plan = coe.open(tmp_path).plan()

    assert len(plan.cascade.tiers[0].members) > 1
    assert plan.cascade.tiers[-1].members == ("large",)
    assert coe.monthly(plan).saved > 0.3


def test_timed_starter_project_certifies_an_ensemble_and_saves_money(starter: Path) -> None:
    project = coe.open(starter)
    check = project.check()

    # The models are timed. On a fast machine, one cheap model needs no more nodes than the ensemble.
    assert len(project.cascades()[0].tiers[0].members) > 1
    assert len(check.plan.cascade.tiers) > 1
    assert check.plan.cascade.tiers[-1].members == ("large",)
    saved = coe.monthly(check.plan).saved
    assert saved is not None
    assert saved > 0.3
    assert "a month saved" in str(check).splitlines()[0]


def test_second_check_recomputes_nothing(folder: Path) -> None:
    assert steps_of(folder) == []


def test_changed_load_reruns_no_model(folder: Path) -> None:
    edit(folder, "load: 2000/s", "load: 1900/s")
    assert set(steps_of(folder)) <= {"searching cascades", "optimizing the placement"}


def test_plan_follows_renamed_project_and_weights(folder: Path) -> None:
    """Neither the project's name nor that of a file of weights changes any prediction."""
    (folder / "v1.txt").write_text("weights")
    edit(folder, "models:first", '{function: "models:first", weights: v1.txt}')
    assert coe.open(folder).plan().pool.member("first").weights == "v1.txt"
    (folder / "v1.txt").rename(folder / "v2.txt")
    edit(folder, "v1.txt", "v2.txt")
    assert coe.open(folder).plan().pool.member("first").weights == "v2.txt"
    edit(folder, "data: points.csv", "name: shop\ndata: points.csv")
    assert coe.open(folder).plan().name == "shop"


def test_adding_a_model_runs_only_that_model(folder: Path) -> None:
    edit(folder, "  large:  models:large", "  large:  models:large\n  fourth: models:first")
    before = (folder / ".coe/predictions.npz").stat().st_mtime_ns
    asked: list[int] = []
    coe.open(
        folder, lambda step, _done, total: asked.append(total) if step == "running the models" else None
    ).predictions()
    assert max(asked) == len(coe.open(folder).data)
    assert (folder / ".coe/predictions.npz").stat().st_mtime_ns > before


def test_changed_code_reruns_its_models(folder: Path) -> None:
    class AsksAgain(Exception):
        pass

    def on_step(step: str, _done: int, _total: int) -> None:
        if step == "running the models":
            raise AsksAgain

    (folder / "models.py").write_text((folder / "models.py").read_text() + "\n# changed\n")
    with pytest.raises(AsksAgain):
        coe.open(folder, on_step).check()


def test_upgrade_reruns_local_models(folder: Path) -> None:
    """It may read rows and outputs in another way."""
    entries = json.loads((folder / ".coe/made.json").read_text())
    for entry in entries.values():
        entry["inputs"]["coe"] = "0.2.0"
    (folder / ".coe/made.json").write_text(json.dumps(entries))
    assert "running the models" in steps_of(folder)
    assert steps_of(folder) == []


def test_images_moved_to_another_class_folder_get_its_label(tmp_path: Path) -> None:
    image = pytest.importorskip("PIL.Image", reason="needs Pillow")
    for number in range(40):
        picture = tmp_path / "photos" / ("cat" if number < 20 else "dog") / f"{number}.png"
        picture.parent.mkdir(parents=True, exist_ok=True)
        image.new("RGB", (2, 2), (number, 0, 0)).save(picture)
    (tmp_path / "models.py").write_text("def cat(batch):\n    return [[1.0, 0.0]] * len(batch)\n")
    (tmp_path / "coe.yaml").write_text("models: {cat: 'models:cat'}\ndata: photos\nmachines: aws/c7i.large\n")
    assert sorted(coe.open(tmp_path).predictions().labels) == [0] * 20 + [1] * 20
    (tmp_path / "photos/cat/9.png").rename(tmp_path / "photos/dog/0.png")  # the contents stay in the same order
    assert sorted(coe.open(tmp_path).predictions().labels) == [0] * 19 + [1] * 21


def test_edited_cache_file_is_recomputed(folder: Path) -> None:
    plan = folder / ".coe/plan.yaml"
    plan.write_text(plan.read_text().replace("usd_per_hour: 0.0892", "usd_per_hour: 0.0001"))
    coe.open(folder).plan()
    assert "usd_per_hour: 0.0001" not in plan.read_text()


def test_what_if_does_not_change_the_cached_plan(folder: Path) -> None:
    project = coe.open(folder)
    before = project.plan()
    dearer = project.plan(what_if={"aws/c7i.large": 5.0, "aws/c7i.xlarge": 9.0})
    assert dearer.cost.usd_per_hour_allocation > before.cost.usd_per_hour_allocation
    assert project.plan() == before


def test_missing_data_are_reported(folder: Path) -> None:
    edit(folder, "points.csv", "pionts.csv")
    with pytest.raises(InvalidInput, match="pionts.csv"):
        coe.open(folder).check()


def test_cluster_files_include_the_models_and_no_local_path(folder: Path, tmp_path: Path) -> None:
    edit(folder, "load: 2000/s}", "load: 2000/s}\nservice: {access: {anyone: true}, kubernetes: {ledger_volume: null}}")
    write_cluster_files(coe.open(folder), tmp_path / "cluster")
    assert (tmp_path / "cluster/project/models.py").read_text() == (folder / "models.py").read_text()
    assert not (tmp_path / "cluster/project/points.csv").exists()
    service = yaml.safe_load((tmp_path / "cluster/rayservice.yaml").read_text())
    (application,) = yaml.safe_load(service["spec"]["serveConfigV2"])["applications"]
    assert application["runtime_env"] == {"working_dir": "local:///home/ray/deploy/project"}
    assert str(tmp_path) not in str(application)
    (application,) = yaml.safe_load((tmp_path / "cluster/serve.yaml").read_text())["applications"]
    assert application["args"].pop("folder") == str(tmp_path / "cluster"), (
        "for nodes that no image or launcher prepared"
    )
    assert "runtime_env" not in application
    assert str(tmp_path) not in str(application)
    write_cluster_files(coe.open(folder), folder / "cluster")
    write_cluster_files(coe.open(folder), folder / "cluster")
    assert not (folder / "cluster/project/cluster").exists(), "what was written before does not travel"


def test_cluster_files_do_not_overwrite_a_user_folder(folder: Path, tmp_path: Path) -> None:
    (tmp_path / "project").mkdir()
    (tmp_path / "project/notes.txt").write_text("mine")
    with pytest.raises(InvalidInput, match="project: would be overwritten"):
        write_cluster_files(coe.open(folder), tmp_path)
    assert (tmp_path / "project/notes.txt").read_text() == "mine"
    with pytest.raises(InvalidInput, match="is the project folder; choose another folder"):
        write_cluster_files(coe.open(folder), folder / "../" / folder.name)


def test_cluster_files_have_the_same_alert_as_coe_up(folder: Path, tmp_path: Path) -> None:
    """`alarm_above` may be left out; it then follows from the predictions."""
    edit(folder, "load: 2000/s}", "load: 2000/s}\nservice: {audits: {share: 0.01, usd_per_hour: 0.5}}")
    project = coe.open(folder)
    write_cluster_files(project, tmp_path / "cluster")
    (application,) = yaml.safe_load((tmp_path / "cluster/serve.yaml").read_text())["applications"]
    audits = project.file.service.audits
    assert audits is not None
    alarm = with_alert_threshold(audits, project.plan(), project.predictions()).alarm_above
    assert application["args"]["audits"]["alarm_above"] == alarm


def test_project_packages_are_installed_wherever_its_code_runs(folder: Path, tmp_path: Path) -> None:
    (folder / "requirements.txt").write_text("einops==0.8.1\n")
    edit(folder, "load: 2000/s}", f"load: 2000/s}}\nservice: {{code: {tmp_path}/shared}}")
    write_cluster_files(coe.open(folder), tmp_path / "cluster")
    assert "\neinops==0.8.1\n" in (tmp_path / "cluster/requirements.txt").read_text()
    assert not (tmp_path / "cluster/project").exists(), "the models are in the shared folder"
    edit(folder, f"{tmp_path}/shared", "local:///home/ray/models")
    notes = write_cluster_files(coe.open(folder), tmp_path / "cluster")
    assert any("image must contain /home/ray/models" in note for note in notes)


def test_hashed_lock_file_replaces_the_packages_unless_outdated(folder: Path, tmp_path: Path) -> None:
    """With such a lock file, pip rejects every file that has another hash."""
    (folder / "requirements.txt").write_text("Einops >= 0.8  # for the shapes\n--no-binary einops\n")
    write_cluster_files(coe.open(folder), tmp_path / "cluster")
    pins = [line for line in (tmp_path / "cluster/requirements.txt").read_text().splitlines() if "==" in line]
    hashed = " \\\n    --hash=sha256:" + "0" * 64 + "\n"
    lock = "".join(pin.replace("[serve]", "") + hashed for pin in [*pins, "einops==0.8.1"])
    (folder / "coe.lock").write_text(lock)
    notes = write_cluster_files(coe.open(folder), tmp_path / "cluster")
    assert (tmp_path / "cluster/requirements.txt").read_text().endswith(lock)
    assert not any("coe.lock" in note for note in notes)
    (folder / "coe.lock").write_text(lock.replace("einops==0.8.1", "einops==0.7.0").replace("numpy", "other"))
    with pytest.raises(
        InvalidInput, match=r"coe.lock: is missing packages that the plan needs: numpy==[\d.]+, Einops>=0.8; regenerate"
    ):
        write_cluster_files(coe.open(folder), tmp_path / "cluster")


def test_files_that_would_not_reach_the_nodes_are_rejected(folder: Path, tmp_path: Path) -> None:
    (folder / "../first.txt").write_text("weights")
    edit(folder, "models:first", '{function: "models:first", weights: ../first.txt}')
    with pytest.raises(
        InvalidInput, match=r"coe.yaml: models.first: must be in the project folder.*, got ../first.txt; move it"
    ):
        write_cluster_files(coe.open(folder), tmp_path / "cluster")
    assert not (tmp_path / "cluster").exists()


def test_no_image_holds_the_tokens(folder: Path, tmp_path: Path) -> None:
    """`ray up` brings them to the nodes, and Kubernetes has them in a Secret."""
    (folder / ".secrets").mkdir()
    clients = BearerTokens(tokens=(BearerToken(name="anna", sha256="0" * 64),))
    coe.write(folder / ".secrets/clients.yaml", clients)
    settings = "service: {access: {tokens: .secrets/clients.yaml}, kubernetes: {ledger_volume: null}}"
    edit(folder, "load: 2000/s}", f"load: 2000/s}}\n{settings}")
    for _ in range(2):
        write_cluster_files(coe.open(folder), tmp_path / "cluster")
    assert coe.read(tmp_path / "cluster/tokens.yaml") == clients
    assert (tmp_path / "cluster/tokens.yaml").stat().st_mode & 0o077 == 0
    assert "tokens.yaml" not in (tmp_path / "cluster/Dockerfile").read_text()
    assert not list((tmp_path / "cluster/project").rglob("*clients*"))
    service = (tmp_path / "cluster/rayservice.yaml").read_text()
    (secret,) = yaml.safe_load((tmp_path / "cluster/kustomization.yaml").read_text())["secretGenerator"]
    assert (secret["name"], secret["files"]) == (f"{folder.name}-tokens", ["tokens.yaml"])
    spec = yaml.safe_load(service)["spec"]
    (application,) = yaml.safe_load(spec["serveConfigV2"])["applications"]
    for group in (spec["rayClusterConfig"]["headGroupSpec"], *spec["rayClusterConfig"]["workerGroupSpecs"]):
        pod = group["template"]["spec"]
        (volume,), (mount,) = pod["volumes"], pod["containers"][0]["volumeMounts"]
        assert volume == {"name": mount["name"], "secret": {"secretName": f"{folder.name}-tokens"}}
        assert application["args"]["access"]["tokens"] == f"{mount['mountPath']}/tokens.yaml"


def test_reference_is_served_alone_if_a_cascade_costs_the_same(folder: Path) -> None:
    """At a small load one machine carries any of them."""
    check = coe.open(folder).check(load="5/s")
    assert check.plan.cascade.members == ("large",)
    assert str(check).startswith("One model is enough: large alone costs")
    assert "A cascade was also certified, but is not cheaper at this load." in str(check)


@pytest.mark.parametrize(
    ("spoil", "ask", "told"),
    [
        (lambda made: (shutil.rmtree(made), made.write_text("")), coe.Project.plan, "is a file.*rename it"),
        (
            lambda made: (made / "looks.yaml").write_text("["),
            coe.Project.cascades,
            "how often these labels have been used for certification",
        ),
        (
            lambda made: (made / "served-plan.yaml").write_text("a: b"),
            coe.Project.report,
            "the deployed plan is unknown; run: coe up",
        ),
        (lambda made: (made / "cluster.json").write_text("{"), coe.Project.down, "processes cannot be identified"),
    ],
    ids=["no folder", "looks", "served plan", "cluster"],
)
def test_unreadable_file_that_cannot_be_recomputed_is_reported_with_a_remedy(
    folder: Path, spoil: Callable[[Path], object], ask: Callable[[coe.Project], object], told: str
) -> None:
    spoil(folder / ".coe")
    with pytest.raises(InvalidInput, match=told):
        ask(coe.open(folder))


def test_stated_timings_replace_estimates(folder: Path) -> None:
    edit(folder, "promise:", "timings: {first: {CPU-c7i.large: {1: 2 ms, 64: 0.1}}}\npromise:")
    project = coe.open(folder)
    profile = project.profiles().find("first", "CPU-c7i.large")
    assert profile is not None
    assert profile.origin == "imported"
    assert {t.batch_size: t.latency_p99_s for t in profile.timings} == {1: 0.002, 64: 0.1}
    others = [p for p in project.profiles().profiles if p != profile]
    assert {p.origin for p in others} == {"estimated"}


def test_stated_timings_of_unknown_models_are_rejected(folder: Path) -> None:
    edit(folder, "promise:", "timings: {frist: {CPU-c7i.large: {1: 2 ms}}}\npromise:")
    with pytest.raises(InvalidInput, match=r"timings.frist: no model is named 'frist'; did you mean 'first'\?"):
        coe.open(folder)


def test_stated_core_timing_is_the_basis_of_estimates(folder: Path) -> None:
    edit(folder, "promise:", "timings: {first: {core: {1: 2 ms, 64: 0.1}}}\npromise:")
    profile = coe.open(folder).profiles().find("first", "CPU-c7i.large")
    assert profile is not None
    assert [t.latency_p50_s for t in profile.timings] == pytest.approx([0.003, 0.15]), "a vCPU is two thirds of a core"
    assert profile.origin == "estimated"
    assert "coe.yaml's machine" in profile.source


def test_timings_are_read_from_an_imported_file(folder: Path) -> None:
    known = coe.open(folder).profiles().profiles[0]
    slow = tuple(t.model_copy(update={"latency_p50_s": 3.0, "latency_p99_s": 3.0}) for t in known.timings)
    new = known.model_copy(update={"timings": slow, "origin": "imported"})
    files.write(folder / "known.yaml", Profiles(profiles=(new, new.model_copy(update={"member": "another"}))))
    edit(folder, "promise:", "timings: known.yaml\npromise:")
    found = coe.open(folder).profiles()
    assert found.find(known.member, known.accelerator) == new
    assert {p.member for p in found.profiles} == set(coe.open(folder).file.models)
    files.write(folder / "known.yaml", Profiles(profiles=(new.model_copy(update={"member": "another"}),)))
    with pytest.raises(InvalidInput, match="timings: has no timing for any of these models"):
        coe.open(folder).profiles()


@pytest.mark.parametrize(
    ("written", "told"),
    [
        ("{first: {core: {1: fast}}}", r"timings: must be a file, or timings such as .*; check first\.core\.1"),
        ("{first: {T4: 8 ms}}", r"check first\.T4"),
        ("profils.yaml", r"profils\.yaml: does not exist"),
    ],
)
def test_invalid_timings_are_reported_with_the_expected_form(folder: Path, written: str, told: str) -> None:
    edit(folder, "promise:", f"timings: {written}\npromise:")
    with pytest.raises(InvalidInput, match=told):
        coe.open(folder).profiles()
