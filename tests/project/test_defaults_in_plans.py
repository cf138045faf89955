"""What the defaults do to a plan."""

from pathlib import Path

import pytest
import yaml

import coe
from coe.cost.money import monthly
from tests.project.test_defaults import omitted_keys, with_value
from tests.support.planning.timed_starter import write_project

pytestmark = pytest.mark.slow

PROMISE = {"accuracy": "within 3% of large", "p99": "2 s", "load": "40/s"}
SETTINGS = {
    "timings": {"small": {"core": {1: "1 ms"}}, "large": {"T4": {1: "50 ms"}, "core": {1: "20 s"}}},
    "machines": ["aws/c7i.large", "aws/g4dn.xlarge"],
    "memory_gib": {"large": 10},
    "promise": PROMISE,
}


def write(folder: Path, **keys) -> Path:
    """Write a project whose small model suffices, so that audits need a GPU of their own."""
    return write_project(folder, {"small": 0.06, "large": 0.05}, **SETTINGS | keys)


def test_audits_get_a_replica_of_the_reference_model_unless_they_are_off(tmp_path):
    audited = coe.open(write(tmp_path)).plan()
    unaudited = coe.open(write(tmp_path, monitoring=None)).plan()

    assert {placement.member for placement in audited.placements} == {"small", "large"}
    assert {placement.member for placement in unaudited.placements} == {"small"}
    assert monthly(unaudited).usd < monthly(audited).usd


def test_the_retired_line_changes_no_plan_and_spends_no_error_budget(tmp_path):
    with_line = coe.open(write(tmp_path, defaults=2)).plan()
    attempts = (tmp_path / ".coe" / "looks.yaml").read_bytes()

    assert coe.open(write(tmp_path)).plan() == with_line
    assert (tmp_path / ".coe" / "looks.yaml").read_bytes() == attempts


@pytest.mark.long
def test_writing_a_default_changes_no_plan(tmp_path):
    promise = PROMISE | {"load": {"mean": "15/s", "peak": "40/s"}}
    path = write(tmp_path, promise=promise, service={"scaling": True}) / "coe.yaml"
    keys = yaml.safe_load(path.read_text()) | {"data": {"file": "rows.csv"}}
    project = coe.open(tmp_path)
    expected = project.plan()

    for key, value in list(omitted_keys(project.file, keys)):
        if key[:2] not in (("promise", "accuracy"), ("service", "audits")):  # no fixed defaults
            path.write_text(yaml.safe_dump(with_value(keys, key, value), sort_keys=False))

            assert coe.open(tmp_path).plan() == expected, key
