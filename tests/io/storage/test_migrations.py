"""The table of migrations, and those of its rows that no stored project exercises."""

from pathlib import Path

import pytest
import yaml

import coe
from coe.errors import InvalidInput
from coe.gateway.config import read_config
from coe.io.storage import migrations
from coe.io.storage.migrations import migrate
from coe.io.storage.migrations.plans import has_estimated_price
from tests.support.fleet_case import aws_plan

STORED = Path(__file__).parents[2] / "stored"


def test_migrations_run_in_order_and_once_each(monkeypatch):
    table = {
        ("note", 2): lambda data, _: {**data, "steps": [*data["steps"], 2]},
        ("note", 1): lambda data, _: {**data, "version": 2, "steps": [1]},
    }
    monkeypatch.setattr(migrations, "MIGRATIONS", table)

    assert migrate({"kind": "note"}, "note.json") == {"kind": "note", "version": 2, "steps": [1, 2]}
    assert migrate({"version": 2, "steps": []}, "note.json", "note") == {"version": 2, "steps": [2]}
    assert migrate({"kind": "note", "version": 3}, "note.json") == {"kind": "note", "version": 3}


@pytest.mark.parametrize(
    "text",
    [
        "{kind: [plan], version: 1}",
        "{kind: plan, version: [1]}",
        "{kind: plan, version: 1, cascade: 3}",
        "{kind: front, version: 1, points: 3}",
        "{kind: front, version: 1, singles: [3, {cascade: {tiers: 3}}], chosen: 3}",
        "{kind: profiles, version: 1, profiles: [3, {origin: measured, source: 3}]}",
    ],
)
def test_a_malformed_file_is_reported_instead_of_migrated(tmp_path, text):
    (tmp_path / "file.yaml").write_text(text)

    with pytest.raises(InvalidInput, match="file.yaml"):
        coe.read(tmp_path / "file.yaml")


def test_a_profile_whose_source_names_the_planning_machine_is_timed_locally(tmp_path):
    stored = yaml.safe_load((STORED / "0.4.0" / "profiles.yaml").read_text())
    for profile in stored["profiles"]:
        profile.update(origin="measured", error_factor=None)
    (tmp_path / "profiles.yaml").write_text(yaml.safe_dump(stored))

    profiles = coe.read(tmp_path / "profiles.yaml").profiles

    assert [profile.is_timed_locally for profile in profiles] == [True, True, False]


def test_a_price_is_an_estimate_if_only_its_source_says_so():
    plan = aws_plan()
    offer = plan.offers[0].model_copy(update={"source": "this machine, priced like aws/c7i.large: the price list"})

    assert not has_estimated_price(plan)
    assert has_estimated_price(plan.model_copy(update={"offers": (offer,)}))


def test_cpu_times_open_with_a_finding_about_the_gpu(tmp_path):
    path = min((STORED / "0.2.0/points/dot-coe/timings").iterdir())
    (tmp_path / "times.yaml").write_text(path.read_text() + "left_on_cpu: mask\n")

    assert coe.read(tmp_path / "times.yaml") == coe.read(path)


def test_token_counts_are_told_from_bearer_tokens():
    (counts,) = (STORED / "0.7.0" / "tokens").iterdir()

    assert coe.read(counts).kind == "token_counts"
    assert coe.read(STORED / "0.1.0" / "tokens.yaml").kind == "tokens"


def test_a_route_in_serve_yaml_waits_for_approval_under_the_keys_first_name():
    (application,) = yaml.safe_load((STORED / "0.2.0/routes/dot-coe/serve.yaml").read_text())["applications"]
    config = application["args"] | application["deployments"][0]["user_config"]
    config["routes"]["gpt-4o"]["confirm"] = True

    assert read_config(config).read_routes()["gpt-4o"].confirm
