"""Every note of `coe check` has a stable code, and programs that treat notes as strings keep working."""

import ast
import copy
import dataclasses
import json
import pickle
import re
from pathlib import Path
from typing import get_args

import numpy as np
import pytest

import coe
from coe.io.data.dataset import DataSummary
from coe.io.storage.migrations import check_notes
from coe.opening import kind_of
from coe.project.check.fleet_notes import fleet_notes
from coe.project.check.scaling_notes import ceiling_notes, cold_start_notes
from coe.project.stages.stored_advice import stored_notes
from coe.types import Profiles, Scaling
from coe.types.notes import SEVERITIES, Note, NoteCode, with_code
from tests.support import factories
from tests.support.classifiers.virtual_service import write_project
from tests.support.fleet_case import aws_plan

ROOT = Path(__file__).parents[2]
TIP = Note("autoscaling", "Autoscale.", saved_usd=12.5)


def codes(notes):
    return [note.code for note in notes]


def test_the_reference_lists_every_code_once_with_its_severity():
    declared = [code for literal in get_args(NoteCode) for code in get_args(literal)]
    page = (ROOT / "docs" / "reference.md").read_text(encoding="utf-8")

    rows = re.findall(r"^\| `([a-z0-9_]+)` \| (warning|tip|info) \| \S", page, flags=re.MULTILINE)

    assert rows == [(code, SEVERITIES[code]) for code in declared]
    assert len(set(declared)) == len(declared)


def test_every_code_is_in_use():
    sources = (path.read_text(encoding="utf-8") for path in (ROOT / "coe").rglob("*.py"))
    users = [ast.parse(source) for source in sources if "from coe.types.notes import" in source]

    literals = {node.value for tree in users for node in ast.walk(tree) if isinstance(node, ast.Constant)}

    assert SEVERITIES.keys() - literals == set()


def test_a_note_is_its_text_and_cannot_be_changed():
    assert TIP == TIP.text == str(TIP) == "Autoscale."
    assert json.dumps([TIP]) == '["Autoscale."]'
    assert TIP.as_dict() == {"code": "autoscaling", "severity": "tip", "text": "Autoscale."}

    with pytest.raises(dataclasses.FrozenInstanceError):
        TIP.code = "more_rows"


@pytest.mark.parametrize("protocol", range(pickle.HIGHEST_PROTOCOL + 1))
def test_copies_keep_the_code_and_the_values(protocol):
    for copied in (pickle.loads(pickle.dumps(TIP, protocol)), copy.deepcopy(TIP)):
        assert (copied.text, copied.code, copied.saved_usd) == ("Autoscale.", "autoscaling", 12.5)


def test_only_plain_texts_get_the_given_code():
    assert codes(with_code("more_rows", ["Add rows.", "", TIP])) == ["more_rows", "autoscaling"]


@pytest.mark.parametrize(
    ("fields", "code"),
    [
        ({"set_aside": ("id",)}, "columns_not_features"),
        ({"single": ("dgo",)}, "single_row_classes"),
        ({"disputed": 2}, "conflicting_labels"),
    ],
)
def test_each_doubt_about_the_data_has_its_own_code(fields, code):
    assert codes(DataSummary("rows.csv", 100, "text", 2, "label", {}, **fields).warnings()) == [code]


def test_codes_of_autoscaling():
    plan = aws_plan()
    profiles = Profiles(profiles=(factories.profile("large", "A10G", 0.01),))
    cold_starts = cold_start_notes(plan, Scaling(min_replicas={"large": 0}), profiles, has_audits=True)

    assert codes(cold_starts) == ["cold_start", "cold_start_rejects", "cold_start_skips_audits"]
    assert codes(ceiling_notes(plan, Scaling(max_replicas=1))) == ["max_replicas_below_plan"]
    assert codes(fleet_notes(plan, Scaling())) == ["cost_ceiling"]
    assert codes(fleet_notes(plan, Scaling(max_cost="$0.10/h"))) == ["max_cost_below_plan"]


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    """A project with an empty row, a misspelled timing, an unused key, and autoscaling at a constant load."""
    folder = tmp_path_factory.mktemp("notes")
    scores = np.random.default_rng(0).normal(size=(1000, 1)) * [1, 1]
    keys = "traffic: {prompt_tokens: 100}\nservice: {scaling: {}}\n"
    write_project(folder, scores, "accuracy: within 5% of large", keys)

    rows = folder / "rows.csv"
    rows.write_text(rows.read_text().replace("none\n", "none\n,,\n", 1))
    settings = folder / "coe.yaml"
    settings.write_text(settings.read_text().replace("{small: {core:", "{small: {croe: {1: 1 ms}, core:"))
    return coe.open(folder)


@pytest.mark.slow
def test_json_has_every_note_beside_the_earlier_warnings(project):
    result = json.loads(kind_of(project).check(as_json=True).verbatim)
    check = project.check()

    severities = {note["code"]: note["severity"] for note in result["notes"]}
    assert severities.items() >= {
        ("empty_rows", "warning"),
        ("timing_for_unknown_device", "warning"),
        ("setting_unused", "warning"),
        ("autoscaling_constant_load", "warning"),
        ("cost_ceiling", "info"),
        ("replica_ceiling", "info"),
    }
    assert list(severities.values()) == sorted(severities.values(), key=["warning", "tip", "info"].index)

    texts = {note["text"] for note in result["notes"]}
    listed = re.findall(r"^  - (.*)", f"{check}\n{check.details()}", flags=re.MULTILINE)
    assert listed
    assert texts >= {*listed, *result["warnings"]}

    # `warnings` has the remarks too, but not the warnings about the data and the load.
    assert result["warnings"] == [note.text for note in check.notes]
    assert "replica_ceiling" in codes(check.notes)
    assert {"empty_rows", "autoscaling_constant_load"}.isdisjoint(codes(check.notes))


@pytest.mark.slow
def test_a_refusal_is_the_first_note(project):
    check = dataclasses.replace(project.check(), refusal="Too few rows.")

    assert check.all_notes[0].code == "not_certified"


@pytest.mark.slow
def test_a_check_that_was_pickled_without_codes_opens(project):
    tip = check_notes.Tip()
    vars(tip).update(text="Add a type.", saved_usd=1e6)
    earlier = dataclasses.replace(project.check(), notes=("Look at the data.", tip))

    loaded = pickle.loads(pickle.dumps(earlier))

    assert [note.severity for note in loaded.notes] == ["warning", "tip"]
    assert loaded.warnings == ("Look at the data.", "Add a type.")
    assert loaded.best_tip.saved_usd == 1e6


@pytest.mark.slow
def test_a_check_that_was_pickled_with_retired_codes_opens(project):
    notes = (Note("label_sets_not_compact", "Add a key."), Note("automatic_target", "Write auto.", saved_usd=1e6))

    loaded = pickle.loads(pickle.dumps(dataclasses.replace(project.check(), notes=notes)))

    assert [(note.severity, note.text) for note in loaded.notes] == [("warning", "Add a key."), ("tip", "Write auto.")]
    assert loaded.best_tip.saved_usd == 1e6


@pytest.mark.slow
def test_stored_notes_keep_their_codes_and_values(project):
    stages = kind_of(project).results.stages
    request = stages.plans.request(stages.cascades.certified())
    stored_notes(project, "example", request, lambda: [TIP])

    (note,) = stored_notes(project, "example", request, lambda: pytest.fail("computed again"))

    assert (note.text, vars(note)) == (TIP.text, vars(TIP))
