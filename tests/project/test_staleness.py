"""Stored answers are reused only where a model still gives them, and `weights` may name a folder."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

import coe
from coe.errors import InvalidInput
from coe.members.checks.batch_effects import FIRST_ROWS
from coe.members.checks.staleness import FEW_ROWS
from coe.members.code import fingerprint
from coe.project.stages import predictions
from coe.serving.cluster.contents import contents
from tests.project.caching_case import MODELS, ROWS, X, asked, train, write


def test_unchanged_models_are_rerun_once_on_a_few_rows(tmp_path: Path) -> None:
    write(tmp_path)
    coe.open(tmp_path).predictions()
    assert len(asked()) == 2 * (ROWS + 2 * FIRST_ROWS), "the first rows also run together and alone"
    project = coe.open(tmp_path)
    project.stored_predictions()
    assert not asked(), "reports load no model"
    project.predictions()
    project.predictions()
    assert 0 < asked().count("large") <= FEW_ROWS
    assert project.stages.predictions.revision("large") == ""


@pytest.mark.parametrize("cut", [0.9, 0.5], ids=["much worse", "two points better"])
def test_only_the_model_retrained_behind_a_function_is_rerun(tmp_path: Path, cut: float) -> None:
    write(tmp_path)
    coe.open(tmp_path).predictions()
    asked()
    train(tmp_path, cut)
    told: list[str] = []
    project = coe.api.Project(tmp_path, lambda step, *_: told.append(step))
    assert (project.predictions().answers[:, 1] == (cut < X)).all()
    assert asked().count("small") <= FEW_ROWS
    assert any(
        "The outputs of large no longer match its cached predictions" in step and "`weights`" in step for step in told
    )
    assert (
        project.stages.predictions.revision("large")
        == coe.open(tmp_path).stages.predictions.revision("large")
        != project.stages.predictions.revision("small")
    )


def test_nondeterministic_model_stays_cached_until_it_changes_beyond_chance(tmp_path: Path) -> None:
    write(tmp_path)
    train(tmp_path, 0.5, noise=0.05)
    before = coe.open(tmp_path).predictions().fingerprint()
    project = coe.open(tmp_path)
    assert project.predictions().fingerprint() == before, "a new draw would use up the certificate's confidence"
    assert "large is nondeterministic" in " ".join(project.stages.predictions.notes())
    train(tmp_path, 0.8, noise=0.05)
    assert coe.open(tmp_path).predictions().answers[:, 1].mean() == pytest.approx(0.2, abs=0.03)


@pytest.mark.parametrize(
    "shift",
    ["np.random.default_rng(1).normal(size=len(x)) / 10", "0.5 - x[:, 0].mean()"],
    ids=["noise by position", "normalised by batch"],
)
def test_batch_dependent_model_counts_as_unchanged_until_retrained(tmp_path: Path, shift: str) -> None:
    write(tmp_path)
    (tmp_path / "retrained.py").write_text(MODELS.replace("noise * DRAW.normal(size=len(x))", shift))
    coe.open(tmp_path).predictions()
    assert coe.open(tmp_path).stages.predictions.revision("large") == ""
    train(tmp_path, 0.6)
    assert coe.open(tmp_path).stages.predictions.revision("large") != ""


@pytest.mark.slow
def test_model_file_is_reverified_only_after_packages_change(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    lightgbm = pytest.importorskip("lightgbm", reason="needs pip install lightgbm")
    write(tmp_path, "large.txt")
    lightgbm.train({"objective": "binary", "verbose": -1}, lightgbm.Dataset(X[:, None], X > 0.5), 2).save_model(
        tmp_path / "large.txt"
    )
    coe.open(tmp_path).predictions()
    again: list[str] = []
    real = predictions.asked_again
    monkeypatch.setattr(
        predictions, "asked_again", lambda member, *rest: again.append(member.name) or real(member, *rest)
    )
    coe.open(tmp_path).predictions()
    assert again == ["small"]
    monkeypatch.setattr(predictions, "packages_fingerprint", lambda: "upgraded")
    coe.open(tmp_path).predictions()
    assert again == ["small", "small", "large"]


def test_weights_folder_is_fingerprinted_the_same_locally_and_on_a_cluster(tmp_path: Path) -> None:
    (folder := tmp_path / "shop").mkdir()
    write(folder, '{function: "retrained:large", weights: model}')
    for name in (
        "code/steps.py",
        "code/__pycache__/steps.pyc",
        "code/.DS_Store",
        "data/vocabulary.csv",
        "python_env.yaml",
    ):
        (path := folder / "model" / name).parent.mkdir(parents=True, exist_ok=True)
        path.write_text("a = 1")
    member = coe.open(folder).pool.member("large")
    for path in contents(folder, [member.model, member.weights]).needed:
        (tmp_path / "node" / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(folder / path, tmp_path / "node" / path)
    assert fingerprint(member, tmp_path / "node") == (before := fingerprint(member, folder))
    train(folder, 0.47)
    assert fingerprint(member, folder) != before


@pytest.mark.parametrize(
    ("weights", "rule"), [(".", "must not contain coe.yaml"), ("empty", "must contain the model's files")]
)
def test_weights_folder_that_cannot_be_fingerprinted_is_rejected(tmp_path: Path, weights: str, rule: str) -> None:
    write(tmp_path, f'{{function: "retrained:large", weights: {weights}}}')
    (tmp_path / "empty").mkdir()
    with pytest.raises(InvalidInput, match=rule):
        coe.open(tmp_path).predictions()
