"""What `defaults: 2` does to plans, its tip, and `coe plan --what-if defaults=2`."""

import json
from pathlib import Path

import pytest
import yaml

import coe
from benchmarks.planning.check_time import write_project
from coe.cli.main import run
from coe.project.defaults import with_value
from coe.report.money import monthly
from coe.types import Plan
from tests.project.test_defaults import omitted_keys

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


def printed(capsys, *words) -> str:
    capsys.readouterr()
    assert run([*map(str, words)]) == 0
    return capsys.readouterr().out


def records(folder: Path) -> dict[str, bytes]:
    """Return the error budget, the search's results and the plan."""
    names = ("looks.yaml", "front.json", "plan.yaml", "deployment.json")
    return {name: (folder / ".coe" / name).read_bytes() for name in names}


def test_the_what_if_has_the_price_of_the_written_line(tmp_path, capsys):
    before = coe.open(write(tmp_path)).plan()
    stored = records(tmp_path)

    text = printed(capsys, "plan", tmp_path, "--what-if", "defaults=2")
    forecast = Plan.model_validate_json(printed(capsys, "plan", tmp_path, "--what-if", "defaults=2", "--json"))
    assert records(tmp_path) == stored

    after = coe.open(write(tmp_path, defaults=2)).plan()
    assert monthly(before).usd < monthly(forecast).usd == monthly(after).usd
    assert records(tmp_path)["looks.yaml"] == stored["looks.yaml"]
    assert (forecast.workload, forecast.placements) == (after.workload, after.placements)
    assert "monitoring: audits" in text
    assert not any(word in text for word in ("preprocessing", "each_class", "extra_routers", "cross_validation"))
    assert text.count("Not priced") == text.count("Not priced: with `fine_thresholds`") == 1


def test_the_what_if_names_a_key_that_needs_a_test_instead_of_running_it(tmp_path, capsys, caplog):
    write(tmp_path, rows=20_000)
    rows = (tmp_path / "rows.csv").read_text().splitlines(keepends=True)
    (tmp_path / "rows.csv").write_text("".join(row for n, row in enumerate(rows) if "yes" not in row or n % 20 == 0))
    project = coe.open(tmp_path)
    project.plan()
    stored = records(tmp_path)

    text = printed(capsys, "plan", tmp_path, "--what-if", "defaults=2")
    project.plan(what_if={"defaults": 2})

    assert "Not priced: with `promise.each_class`" in text
    assert "Not priced: with `promise.each_class`" in caplog.text
    assert records(tmp_path) == stored
    assert project.file.monitoring is None


def test_an_older_project_gets_one_tip_and_no_new_warning(tmp_path, capsys):
    text = printed(capsys, "check", write(tmp_path))
    older = json.loads(printed(capsys, "check", tmp_path, "--json"))
    newer = json.loads(printed(capsys, "check", write(tmp_path, defaults=2), "--json"))

    assert text.count("--what-if defaults=2") == 1
    assert "monitoring: audits" not in text
    assert "newer_defaults" in {note["code"] for note in older["notes"]} - {note["code"] for note in newer["notes"]}
    assert not any("defaults" in line or "no effect" in line for line in older["warnings"] + newer["warnings"])


@pytest.mark.parametrize(("value", "cause"), [("3", "upgrade coe"), ("latest", "`defaults: 2`"), ("1", "older")])
def test_the_what_if_rejects_a_table_that_it_cannot_price(tmp_path, value, cause):
    with pytest.raises(coe.InvalidInput, match=cause):
        coe.open(write(tmp_path, defaults=2)).plan(what_if={"defaults": value})


@pytest.mark.long
def test_writing_a_default_changes_no_plan(tmp_path):
    promise = PROMISE | {"load": {"mean": "15/s", "peak": "40/s"}}
    path = write(tmp_path, defaults=2, promise=promise, service={"scaling": True}) / "coe.yaml"
    keys = yaml.safe_load(path.read_text()) | {"data": {"file": "rows.csv"}}
    project = coe.open(tmp_path)
    expected = project.plan()

    for key, value in list(omitted_keys(project.file, keys)):
        if key[:2] not in (("promise", "accuracy"), ("service", "audits")):  # no fixed defaults
            path.write_text(yaml.safe_dump(with_value(keys, key, value), sort_keys=False))

            assert coe.open(tmp_path).plan() == expected, key
