"""The scheduler as a project sees it: the search's costs, upgrades, the target utilization, and explanations."""

import json
from dataclasses import replace

import pytest

import coe
from coe.cost.money import monthly
from coe.project.stages import cascades, predictions
from tests.support.planning.timed_starter import write_project

pytestmark = pytest.mark.slow

LAUNCH_BOUND = {
    "small": {"core": {1: "40 ms"}, "L4": {1: "10 ms", 64: "11 ms"}, "A10G": {1: "10 ms", 64: "11 ms"}},
    "large": {"core": {1: "300 ms"}, "L4": {1: "10 ms", 8: "11 ms", 64: "70 ms"}, "A10G": {1: "10 ms", 64: "70 ms"}},
}


def open_project(folder, load="3000/s", promise=None, machines=("aws/g6.xlarge",), **settings):
    promise = {"accuracy": "within 2% of large", "p99": "500 ms", "load": load, **(promise or {})}
    noise = {"small": 0.2, "large": 0.05}
    write_project(folder, noise, timings=LAUNCH_BOUND, machines=list(machines), promise=promise, **settings)
    return coe.open(folder)


def attempts(folder):
    return coe.read(folder / ".coe" / "looks.yaml").questions


def pretend_an_older_release(folder):
    path = folder / ".coe" / "made.json"
    manifest = json.loads(path.read_text())
    for entry in manifest.values():
        entry["inputs"]["coe"] = "0.6.0+0"
    manifest["front.json"]["inputs"]["costs of calls"] = "at that release's timings"
    path.write_text(json.dumps(manifest))


def test_the_search_finds_a_cascade_that_pays_only_in_large_batches(tmp_path):
    searched = open_project(tmp_path / "searched").plan()
    written = open_project(tmp_path / "written", cascade=["small", "large"]).plan()

    assert monthly(searched).usd <= monthly(written).usd < 0.6 * monthly(searched).single_usd
    assert len(attempts(tmp_path / "searched")) == 1


def test_an_upgrade_keeps_the_front_and_the_error_budget_but_later_changes_search_again(tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(cascades, "_are_proportional", lambda *_: True)
        before = open_project(tmp_path).cascades()
    pretend_an_older_release(tmp_path)

    assert coe.open(tmp_path).cascades() == before
    assert coe.open(tmp_path).cascades() == before

    (tmp_path / "coe.yaml").write_text((tmp_path / "coe.yaml").read_text().replace("70 ms", "75 ms"))
    assert len(coe.open(tmp_path).cascades()) > len(before)


@pytest.mark.parametrize(("change", "expected"), [(1e-6, 1), (0.05, 2)], ids=["rounding", "other-outputs"])
def test_an_upgrade_tests_again_only_if_the_predictions_really_change(tmp_path, monkeypatch, change, expected):
    open_project(tmp_path).cascades()
    pretend_an_older_release(tmp_path)
    run_models = predictions.run_models

    def run_differently(*arguments, **options):
        table = run_models(*arguments, **options)
        return replace(table, probs=(1 - change) * table.probs + change / 2)

    monkeypatch.setattr(predictions, "run_models", run_differently)
    coe.open(tmp_path).cascades()

    assert len(attempts(tmp_path)) == expected


def test_a_higher_target_utilization_rents_fewer_nodes(tmp_path):
    usual = open_project(tmp_path / "usual", cascade=["large"]).plan()
    busier = open_project(tmp_path / "busier", cascade=["large"], promise={"target_utilization": "85%"}).plan()

    assert busier.nodes[0].count < usual.nodes[0].count
    assert 0.6 < busier.placements[0].utilisation <= 0.85
    assert coe.open(tmp_path / "usual").plan(what_if={"target_utilization": "85%"}).nodes == busier.nodes


def test_the_plan_that_a_placement_is_compared_with_has_its_explanations(tmp_path):
    check = open_project(tmp_path, "100/s", cascade=["large"], placement={"large": "L4"}).check()

    assert check.cheapest.loads == check.plan.loads != ()


def test_an_autoscaled_plan_has_its_break_even_load_and_its_alternatives(tmp_path):
    machines = ("aws/g6.xlarge", "aws/g5.xlarge")
    plan = open_project(
        tmp_path, {"mean": "1000/s", "peak": "4000/s"}, None, machines, service={"scaling": True}
    ).plan()

    assert "Break-even is between" in plan.explain()
    assert plan.rejected
    assert all(reason in plan.explain() for reason in plan.rejected)
    assert 0 < plan.solver.bound_usd_per_hour <= plan.solver.usd_per_hour == plan.cost.usd_per_hour_allocation


@pytest.mark.parametrize(
    ("machines", "scaling", "remedy"),
    [
        (
            ["aws/g6.xlarge", "aws/g5.xlarge"],
            {"gpu_node_start_s": 420, "rent_beyond_plan": False},
            "set `rent_beyond_plan: true` in",
        ),
        (["aws/g6.xlarge"], {"gpu_node_start_s": 420}, "add another GPU instance type"),
        (["aws/g6.xlarge", "aws/g5.xlarge"], {"gpu_node_start_s": 420}, None),
    ],
)
def test_check_names_the_key_that_gives_a_model_a_standby(tmp_path, machines, scaling, remedy):
    check = open_project(tmp_path, "1500/s", None, machines, cascade=["large"], service={"scaling": scaling}).check()

    assert bool(check.plan.standbys) == (remedy is None)
    assert ("No standby for large" in check.details()) == (remedy is not None)
    assert (remedy or "") in check.details()


def test_stated_memory_decides_which_gpus_can_run_a_model(tmp_path):
    settings = {"load": "10/s", "machines": ("aws/g6.xlarge",), "cascade": ["large"]}
    fitting = open_project(tmp_path, memory_gib={"large": 13}, **settings).plan()

    assert fitting.placements[0].share * fitting.offers[0].accelerator_memory_gib > 13
    with pytest.raises(coe.CoeError, match="large"):
        open_project(tmp_path, memory_gib={"large": 300}, **settings).plan()
    with pytest.raises(coe.InvalidInput, match=r"memory_gib\.larg"):
        open_project(tmp_path, memory_gib={"larg": 1}, **settings)
