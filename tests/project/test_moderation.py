"""The key `moderation`: what `coe check` says about it, and what reaches the service."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pytest

import coe
from coe.deploy.services.deployable import deployable
from coe.deploy.up.serve_config import project_serve_config
from coe.errors import InvalidInput
from coe.project.keys.clients import client_settings
from coe.serving.app import CascadeArgs
from coe.types.clients import ClientSettings
from tests.support.text_case import MAX_TOKENS, save_bert, sentences

pytestmark = pytest.mark.slow

MODEL = """\
def predict(x):
    return [["toxic"] if len(row[0]) % 2 else ["neutral"] for row in x]
"""
CASCADE = """\
models: {small: "guard_model:predict", large: "guard_model:predict"}
multi_label: [toxic, hate, neutral]
cascade: [{ask: [small], answer_if: confidence >= 0.9}, large]
timings: {small: {core: {1: 0.2 ms}}, large: {core: {1: 20 ms}}}
"""


def open_project(folder: Path, keys: str) -> Any:
    (folder / "guard_model.py").write_text(MODEL)
    (folder / "rows.csv").write_text("\n".join(["text", *sentences(300)]))
    promise = "promise: {differs: at most 10% from large, p99: 2 s, load: 5/s}"
    (folder / "coe.yaml").write_text(f"data: rows.csv\nmachines: [aws/c7i.large]\n{promise}\n{keys}\n")
    return coe.open(folder)


def checked(project: Any) -> str:
    return " ".join(str(project.check()).split())


def test_check_names_what_flags_and_its_remedies_work(tmp_path: Path) -> None:
    unmapped = open_project(tmp_path, CASCADE)
    (note,) = (note for note in unmapped.check().all_notes if note.code == "moderation_off")
    assert client_settings(unmapped, unmapped.stages.inputs, "large").moderation == {}

    after = checked(open_project(tmp_path, CASCADE + note.split("`")[1]))

    assert re.search(r"flags: toxic \(harassment\), hate \(hate\). It ignores: .?neutral", after)
    assert "OpenAI" not in after


@pytest.mark.parametrize(("written", "served"), [("{toxic: [hate, other]}", {"toxic": ("hate", "other")}), ("{}", {})])
def test_the_map_reaches_the_service_and_changes_no_plan(tmp_path: Path, written: str, served: Any) -> None:
    plan = open_project(tmp_path, CASCADE).plan()
    project = open_project(tmp_path, f"{CASCADE}moderation: {written}")

    (application,) = project_serve_config(deployable(project), project.plan(), "local", None)["applications"]
    args = CascadeArgs.model_validate(application["args"])

    assert args.clients.moderation == served
    assert args.plan.fingerprint() == plan.fingerprint()


@pytest.mark.parametrize(
    ("written", "message"),
    [
        ("{toxik: hate}", "did you mean 'toxic'"),
        ("{toxic: harrassment}", "did you mean 'harassment'"),
        ("{toxic: {a: 1}}", "the categories are: harassment"),
        ("{neutral: []}", "or else remove it"),
        ("{yes: hate}", "in quotes"),
        ("[toxic]", "must map labels to categories"),
    ],
)
def test_a_mistake_in_the_map_is_named(tmp_path: Path, written: str, message: str) -> None:
    with pytest.raises(InvalidInput, match=f"(?s)moderation.*{message}"):
        open_project(tmp_path, f"{CASCADE}moderation: {written}").check()


def test_the_service_learns_the_settings_of_a_zero_shot_model(tmp_path: Path) -> None:
    save_bert(tmp_path / "nli", ("neutral", "entailment"), problem_type=None)
    entry = "{zero-shot: nli, hypothesis: 'a {}', classes: {movies: film, bank: card}}"
    project = open_project(tmp_path, f"models: {{large: {entry}}}")

    assert client_settings(project, project.stages.inputs, "large") == ClientSettings(
        max_length=MAX_TOKENS, hypothesis="a {}", descriptions={"movies": "film", "bank": "card"}
    )
