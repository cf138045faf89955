"""The differences that `make test-upgrade` lists."""

import base64
import json
import runpy
from pathlib import Path
from types import SimpleNamespace

import pytest

facts = SimpleNamespace(**runpy.run_path(str(Path(__file__).parents[2] / ".ci/upgrade/facts.py")))
reason_for = runpy.run_path(str(Path(__file__).parents[2] / ".ci/upgrade/intended.py"))["reason_for"]

PLAN = {"cost": {"usd": 1.5, "note": None}, "placements": [{"member": "left"}, {"member": "right"}]}


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        pytest.param({"cost": {"usd": 2, "note": "new", "more": 1}}, [], id="values-and-additions"),
        pytest.param({"cost": {"usd": "1.5", "note": None}}, ["field .cost.usd: number -> string"], id="type"),
        pytest.param({"cost": None}, ["field .cost: object -> null"], id="object"),
        pytest.param(
            {"placements": [{"member": "left"}]}, ["entry .placements[member=right]: present -> absent"], id="entry"
        ),
    ],
)
def test_only_json_changes_that_can_break_a_reader_are_listed(changes, expected):
    old, new = (facts.json_facts(json.dumps(document)) for document in (PLAN, PLAN | changes))

    assert facts.differences(old, new) == expected


@pytest.mark.parametrize("offset", range(3))
def test_a_new_file_is_listed_with_its_readers_and_its_data(tmp_path, offset):
    old = facts.folder_facts(tmp_path)
    (tmp_path / "rows.json").write_bytes(base64.b64encode(b"x" * offset + facts.SECRET.encode() + b"rest"))
    (tmp_path / "rows.json").chmod(0o644)

    assert facts.differences(old, facts.folder_facts(tmp_path)) == [
        "file rows.json: absent -> readable by all, with data"
    ]


def test_a_lost_field_is_listed_even_if_its_name_has_dots():
    old = facts.json_facts('{"selector": {"kubernetes.io/os": "linux"}}')

    assert facts.differences(old, facts.json_facts('{"selector": {}}')) == [
        "field .selector.kubernetes_io/os: string -> absent"
    ]


def test_another_exit_code_hides_its_consequences():
    assert facts.differences({"exit code": "0", "field .": "object"}, {"exit code": "2"}) == ["exit code: 0 -> 2"]


def test_an_intended_difference_does_not_excuse_the_same_one_elsewhere():
    retired = "defaults.md: coe plan --what-if defaults=2 is not a known key"

    assert reason_for("exit code: 0 -> 2", [retired])
    assert reason_for("exit code: 0 -> 2", [retired, "load.md: coe check"]) is None


def test_a_self_check_may_become_readable_only_without_data():
    readable = "file project/coe-self-check/large.json: private -> readable by all"

    assert reason_for(readable, ["photos: coe plan --write cluster"])
    assert reason_for(f"{readable}, with data", ["photos: coe plan --write cluster"]) is None
