"""`promise.at_peak` and a live share of shadow mode, from `coe.yaml` to the plan."""

import shutil

import numpy as np
import pandas as pd
import pytest
import yaml

import coe
from coe.cli.main import run
from coe.cost.money import monthly
from coe.errors import InvalidInput
from coe.project.promise import Promise
from coe.project.stages.error_budget import recorded_attempts
from tests.support.planning.peak_project import as_rows, write_project

TRACE = {"file": "traffic.csv", "unit": "count", "peak": "700/s"}
COUNTS = np.tile([*[300.0] * 23, 1000.0], 6)


def edit(folder, promise=(), **changes):
    settings = yaml.safe_load((folder / "coe.yaml").read_text()) | changes
    settings["promise"] = {key: value for key, value in (settings["promise"] | dict(promise)).items() if value}
    (folder / "coe.yaml").write_text(yaml.safe_dump(settings))
    return coe.open(folder)


def attempts(project):
    return len(recorded_attempts(project.cache).questions)


@pytest.fixture(scope="module")
def checked(tmp_path_factory):
    """A checked project without the key, and its check."""
    folder = tmp_path_factory.mktemp("peaks")
    rng = np.random.default_rng(0)
    confidence = rng.random(8000)
    write_project(folder, as_rows((confidence, rng.random(8000) < 0.5 * (1 - confidence) ** 2)), COUNTS, 5)

    project = edit(folder, {"at_peak": None, "load": TRACE}, machines=["aws/g6e.xlarge"])
    return folder, project.check()


@pytest.fixture
def folder(checked, tmp_path):
    return shutil.copytree(checked[0], tmp_path / "project")


@pytest.mark.slow
def test_the_tip_is_free_and_the_key_then_saves_about_that(checked, folder, capsys):
    before = checked[1]
    (tip,) = (note for note in before.notes if note.code == "at_peak")
    assert "at_peak=15%" in str(tip)
    assert attempts(coe.open(folder)) == 1

    project = edit(folder, {"at_peak": "15%"})
    check = project.check()
    saved_usd = monthly(before.plan).usd - monthly(check.plan).usd
    assert saved_usd == pytest.approx(tip.saved_usd, rel=0.5)
    assert check.plan.one_threshold_usd_per_month == pytest.approx(monthly(before.plan).usd)
    assert check.plan.month.autoscaled == before.plan.month.autoscaled
    assert "5% of queries differ on average since a router's start, and 15% at a peak" in " ".join(str(check).split())
    assert attempts(project) == 2
    assert coe.open(folder).check().plan.fingerprint() == check.plan.fingerprint()

    # Scoring a table and predicting in this process have no peak.
    rows = pd.read_csv(folder / "rows.csv")[:200]
    explained = project.predict(rows, details=True)
    assert [item["tier"] == 1 for item in explained] == (rows.confidence >= check.plan.cascade.tiers[0].bar).tolist()
    assert [item["answer"] for item in explained] == project.predict(rows).tolist()
    assert project.stages.plans.unmonitored_plan().cascade.borderline is None

    assert run(["simulate", str(folder), "--seconds", "20"]) == 0
    capsys.readouterr()
    assert run(["plan", str(folder), "--yaml"]) == 0
    pasted = edit(folder, **yaml.safe_load(capsys.readouterr().out)).plan()
    assert (pasted.node_counts, pasted.cascade.borderline) == (check.plan.node_counts, check.plan.cascade.borderline)


@pytest.mark.slow
def test_another_shape_of_the_load_spends_no_error_budget(folder):
    edit(folder, {"at_peak": "15%"}).cascades()
    what_if = edit(folder, {"at_peak": None}).plan(what_if={"at_peak": "15%"})
    assert monthly(what_if).usd == monthly(edit(folder, {"at_peak": "15%"}).plan()).usd

    project = edit(folder, {"load": {"mean": "300/s", "peak": "900/s"}})
    assert any(cascade.borderline for cascade in project.cascades())
    assert attempts(project) == 2


@pytest.mark.slow
def test_with_a_constant_load_the_key_changes_nothing(folder):
    without = edit(folder, {"load": "900/s"}).plan()
    project = edit(folder, {"at_peak": "15%"})
    assert project.plan() == without
    assert "`promise.at_peak` has no effect, because the load is constant" in " ".join(str(project.check()).split())


@pytest.mark.slow
def test_a_live_share_is_priced_between_shadow_mode_and_none(folder):
    edit(folder, {"load": "900/s"})
    plans = [edit(folder, monitoring=mode).plan() for mode in ("shadow", {"shadow": "50%"}, {"shadow": "0%"})]
    shadow, half, live = plans

    assert half.stats.reach[1] == pytest.approx((1 + live.stats.reach[1]) / 2, abs=0.02)
    assert monthly(shadow).usd > monthly(half).usd > monthly(live).usd
    assert (half.cascade.live_share, live.cascade.shadow_of) == (0.5, None)
    assert attempts(coe.open(folder)) == 1


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"differs": "5%", "at_peak": "5%"}, "write at_peak: 15%"),
        ({"accuracy": "at least 1 point above large", "at_peak": "3%"}, "remove at_peak"),
        ({"budget": "100 USD/month", "at_peak": "3%"}, "remove at_peak"),
    ],
)
def test_a_limit_that_is_not_looser_is_refused(keys, message):
    with pytest.raises(ValueError, match=message):
        Promise.model_validate({"p99": "1 s", "load": "10/s", **keys})


@pytest.mark.parametrize("value", [{"shadow": "150%"}, {"shadow": 90}, {"shadwo": "90%"}, "90%"])
def test_an_invalid_share_is_refused(tmp_path, value):
    settings = {"models": {"large": "models:large"}, "monitoring": value}
    (tmp_path / "coe.yaml").write_text(yaml.safe_dump(settings))
    with pytest.raises(InvalidInput, match=r"\{shadow: 90%\}") as refusal:
        coe.open(tmp_path)
    assert len(refusal.value.problems) == 1
