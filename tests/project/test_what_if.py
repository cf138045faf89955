"""A what-if is an edit of `coe.yaml` in memory: it costs what the edit does, and leaves no trace."""

import json
import re
import shutil
from dataclasses import replace
from functools import partial

import numpy as np
import pytest
import yaml

import coe
from coe.cascade.stand_in_rows import with_drawn_rows, with_stand_in_rows
from coe.cli.main import run
from coe.cost import formatting
from coe.cost.money import dollars
from coe.errors import Problem
from coe.placement.simulator import compiled_engine, verify
from coe.placement.simulator.memo import SIMULATIONS
from coe.project.check import serving_notes
from coe.project.file import ProjectFile, ServiceSettings
from coe.project.promise import Promise
from coe.project.what_if import comparison
from coe.project.what_if.comparison import title_of
from coe.project.what_if.edits import edited, naming_what_if
from coe.project.what_if.machines import edit_machines
from tests.support import factories
from tests.support.planning.timed_starter import write_project

T4, L4 = "aws/g4dn.xlarge", "aws/g6.xlarge"
PROMISE = {"accuracy": "within 2% of large", "p99": "2 s", "load": "120/s"}


def timings(gpu_factor=1):
    times_ms = {"small": (4, 3, 200), "large": (60, 30, 3000)}
    return {
        name: {"T4": {1: f"{gpu_factor * t4} ms"}, "L4": {1: f"{gpu_factor * l4} ms"}, "core": {1: f"{core} ms"}}
        for name, (t4, l4, core) in times_ms.items()
    }


def gate(confidence):
    return [{"ask": ["small"], "answer_if": f"confidence >= {confidence}"}, "large"]


SETTINGS = {"timings": timings(), "cascade": gate(0.999), "machines": [{T4: 0.45}, {L4: 0.72}], "promise": PROMISE}


def write(folder, **changes):
    settings = {key: value for key, value in (SETTINGS | changes).items() if value is not None}
    return write_project(folder, {"small": 0.3, "large": 0.05}, **settings)


def rewrite(folder, changes):
    settings = yaml.safe_load((folder / "coe.yaml").read_text()) | changes
    (folder / "coe.yaml").write_text(yaml.safe_dump({k: v for k, v in settings.items() if v is not None}))
    return coe.open(folder)


@pytest.fixture(scope="module")
def checked(tmp_path_factory):
    folder = write(tmp_path_factory.mktemp("checked"))
    coe.open(folder).check()
    return folder


@pytest.fixture
def folder(checked, tmp_path):
    return shutil.copytree(checked, tmp_path / checked.name)


def usd(plan):
    return coe.monthly(plan).usd


def compare(capsys, folder, *what_ifs, options=()):
    words = [word for what_if in what_ifs for word in ("--what-if", *what_if.split(" & "))]
    assert run(["plan", str(folder), *words, *options]) == 0
    return capsys.readouterr().out


# --- The same price as the edit ---

CYCLE = {"mean": "40/s", "peak": "120/s"}
EDITS = [
    ({"load": "400/s"}, {"promise": PROMISE | {"load": "400/s"}}),
    ({"load": "2x"}, {"promise": PROMISE | {"load": "240/s"}}),
    ({"p99": "45 ms"}, {"promise": PROMISE | {"p99": "45 ms"}}),
    ({"target_utilization": "30%"}, {"promise": PROMISE | {"target_utilization": "30%"}}),
    ({L4: 2.0}, {"machines": [{T4: 0.45}, {L4: 2.0}]}),
    ({"T4": 0.1}, {"machines": [{T4: 0.1}, {L4: 0.72}]}),
    (
        {f"{L4}-spot": 0.2, "spot": "50%"},
        {"machines": [{T4: 0.45}, {L4: 0.72}, {f"{L4}-spot": 0.2}], "promise": PROMISE | {"spot": "50%"}},
    ),
    ({f"quota.{L4}": 0}, {"machines": [{T4: 0.45}, {L4: {"usd_per_hour": 0.72, "quota": 0}}]}),
    ({"machines": "[gcp/g2-standard-4]"}, {"machines": ["gcp/g2-standard-4"]}),
    ({"placement.large": "T4"}, {"placement": {"large": "T4"}}),
    ({"timings.large.L4.1": "90 ms"}, {"timings": timings() | {"large": timings()["large"] | {"L4": {1: "90 ms"}}}}),
    ({"gpu_time": "2x"}, {"timings": timings(gpu_factor=2)}),
    ({"monitoring": "shadow"}, {"monitoring": "shadow"}),
    ({"cascade": "[large]"}, {"cascade": ["large"]}),
    ({"load": CYCLE, "service.scaling": True}, {"promise": PROMISE | {"load": CYCLE}, "service": {"scaling": True}}),
]


@pytest.mark.slow
@pytest.mark.parametrize(("what_if", "edit"), EDITS, ids=[" ".join(what_if) for what_if, _ in EDITS])
def test_a_what_if_costs_what_the_same_edit_of_the_file_does(folder, what_if, edit):
    project = coe.open(folder)
    before, imagined = project.plan(), project.plan(what_if=what_if)
    written = rewrite(folder, edit).plan()

    assert (usd(imagined), imagined.node_counts) == (usd(written), written.node_counts)
    assert usd(imagined) != usd(before)


SEARCHED = {"cascade": None}
WITH_MIDDLE = {
    "cascade": None,
    "models": {"small": "noisy_models:small", "middle": "noisy_models:middle", "large": "noisy_models:large"},
    "timings": timings() | {"middle": {"T4": {1: "12 ms"}, "L4": {1: "8 ms"}, "core": {1: "600 ms"}}},
}
WITHOUT_SLO = {key: value for key, value in PROMISE.items() if key != "p99"}
WITHOUT_LABELS = SEARCHED | {"promise": {"differs": "at most 2% from large", "p99": "2 s", "load": "120/s"}}
SPIKES = {"file": "traffic.csv", "unit": "count", "peak": "1200/s"}
AT_THE_EDGE = {
    "machines": [{T4: {"usd_per_hour": 0.45, "site": "edge"}}, {L4: {"usd_per_hour": 0.72, "site": "cloud"}}]
}


def sites(usd_per_gb):
    return {
        "ingress": "edge",
        "links": {"cloud": {"round_trip": "40 ms", "bandwidth": "1 Gbit/s", "usd_per_gb": usd_per_gb}},
    }


# A key, its new value, and the other settings with which it changes the plan.
KEY_EDITS = [
    ("models.large", "noisy_models:middle", SEARCHED),
    ("quotas", {"aws/g6*": "0 vCPUs"}, {}),
    ("sites", sites(5000), AT_THE_EDGE | {"sites": sites(0)}),
    ("prices.discount", "12%", {"machines": [T4, L4]}),
    ("memory_gib.large", 20, {"machines": [{T4: 0.1}, {L4: 0.72}]}),
    ("escalate_on", "disagreement", SEARCHED),
    ("most_tiers", 3, WITH_MIDDLE | {"promise": PROMISE | {"load": "5000/s", "accuracy": "within 1% of large"}}),
    ("prevalence", {"yes": "5%"}, {"promise": PROMISE | {"load": "5000/s"}}),
    ("mistakes", {"yes": {"no": "5 USD"}}, SEARCHED | {"prevalence": {"yes": "49%"}}),
    ("data", "fewer.csv", {}),
    ("promise.accuracy", "within 15% of large", SEARCHED),
    ("promise.at_peak", "15%", SEARCHED | {"promise": PROMISE | {"load": SPIKES}}),
    ("promise.budget", "100000 USD/month", SEARCHED),
    ("promise.each_class", "within 0.5 points", SEARCHED),
    ("promise.confidence", "99.99%", SEARCHED | {"promise": PROMISE | {"load": "5000/s"}}),
    ("promise.survive_node_loss", True, {}),
    ("promise.differs", "at most 15% from large", WITHOUT_LABELS),
    *((f"promise.{key}", "45 ms", {"promise": WITHOUT_SLO | {key: "2 s"}}) for key in ("p50", "p90", "p95")),
    ("service.router_time", "100 ms", {}),
    ("service.degraded", "answer", {}),
    ("service.slow_calls", "abandon", {}),
    ("service.hung_calls", "warn", {}),
    ("service.audits", None, {"cascade": ["small"], "promise": PROMISE | {"accuracy": "within 15% of large"}}),
    ("service.billing", {"usd_per_month": {"disks": 2000}}, {"machines": [{T4: 0.1}, {L4: 0.72}]}),
]


def with_value(settings, key, value):
    first, _, rest = key.partition(".")
    return settings | {first: with_value(settings.get(first, {}), rest, value) if rest else value}


def decisions(plan):
    return usd(plan), plan.node_counts, plan.cascade.tiers, plan.placements, plan.workload


@pytest.mark.long
@pytest.mark.parametrize(("key", "value", "others"), KEY_EDITS, ids=[key for key, _, _ in KEY_EDITS])
def test_a_what_if_of_any_other_key_forecasts_the_plan_of_the_edited_file(tmp_path, key, value, others):
    folder = write_project(tmp_path / "now", {"small": 0.3, "middle": 0.15, "large": 0.05}, **SETTINGS)
    (folder / "fewer.csv").write_text("".join((folder / "rows.csv").read_text().splitlines(keepends=True)[:2000]))
    counts = (f"2026-01-{1 + hour // 24:02}T{hour % 24:02}:00Z,{300 if hour % 24 else 1000}\n" for hour in range(144))
    (folder / "traffic.csv").write_text("time,requests\n" + "".join(counts))

    models = {name: f"noisy_models:{name}" for name in ("small", "large")}
    project = rewrite(folder, {"models": models} | others)

    settings = with_value(yaml.safe_load((folder / "coe.yaml").read_text()), key, value)
    written = rewrite(shutil.copytree(folder, tmp_path / "edited"), settings)

    # Many of these need a new test, which no what-if runs. So the edited file gets a forecast too.
    imagined = decisions(project.plan(what_if={key: value}))
    assert imagined == decisions(written.plan(what_if={"load": "1x"}))
    assert imagined != decisions(project.plan(what_if={"load": "1x"}))


NOT_PLANNED = {"name", "answer_cache"} | {
    f"service.{key}"
    for key in (
        *("code", "machine_image", "image", "self_check", "port", "route_prefix", "grpc_port"),
        *("readiness", "ledger", "tracing", "logs", "redis", "kubernetes"),
    )
}
"""The keys that only the service or a job reads."""
FOR_OTHER_PROJECTS = {
    *("multi_label", "moderation", "long_texts", "preprocessing", "share_replicas", "service.request_format"),
    *("routes", "traffic", "students", "service.host", "service.access"),
}
"""The keys without a case. They need texts, images, LLMs, students, a trace, or a fleet that gains from routers."""


def test_every_key_that_affects_the_plan_has_a_case():
    sections = {"promise": Promise, "service": ServiceSettings}
    keys = ProjectFile.model_fields.keys() - sections.keys()
    keys |= {f"{name}.{key}" for name, section in sections.items() for key in section.model_fields}

    paths = [path for path, _, _ in KEY_EDITS]
    for _, edit in EDITS:
        for name, value in edit.items():
            if name in sections:
                paths += [f"{name}.{key}" for key in value if value[key] != SETTINGS.get(name, {}).get(key)]
            else:
                paths.append(name)
    with_case = {path if path in keys else path.partition(".")[0] for path in paths}

    assert keys - with_case == NOT_PLANNED | FOR_OTHER_PROJECTS


@pytest.mark.slow
def test_twice_the_escalations_double_the_share_and_leave_the_baseline(folder):
    project = rewrite(folder, {"cascade": gate(0.9)})
    now, doubled = project.plan(), project.plan(what_if={"escalated": "2x"})

    assert doubled.stats.reach[1] == pytest.approx(2 * now.stats.reach[1], abs=0.01)
    assert usd(doubled) > usd(now)
    assert coe.monthly(doubled).single_usd == coe.monthly(now).single_usd


# --- The error budget ---


def stored_files(folder):
    paths = [path for path in folder.rglob("*") if path.is_file() and path.suffix != ".pyc"]
    return {path: path.read_bytes() for path in paths if path.name not in ("simulations.json", "made.json")}


@pytest.mark.slow
@pytest.mark.parametrize("what_if", [{"accuracy": "5%"}, {"cascade": None}, {"cascade": gate(0.9)}], ids=str)
def test_a_what_if_that_needs_a_test_changes_no_file_and_has_no_certificate(folder, what_if):
    project = coe.open(folder)
    project.check()
    before = stored_files(folder)

    plan = project.plan(what_if=what_if)

    assert plan.cascade.certificate is None
    assert stored_files(folder) == before


@pytest.mark.slow
def test_a_forecast_does_not_depend_on_the_certification_rows(folder, monkeypatch):
    project = coe.open(folder)
    honest = project.plan(what_if={"cascade": None})

    table = project.stages.predictions.table()
    flipped = replace(table, labels=table.labels ^ (table.splits == "certification"))
    monkeypatch.setattr(type(project.stages.predictions), "table", lambda _: flipped)
    with_flipped_labels = project.plan(what_if={"cascade": None})

    assert len(honest.cascade.tiers) == 2
    assert (with_flipped_labels.cascade, with_flipped_labels.stats) == (honest.cascade, honest.stats)


def test_stand_ins_keep_the_size_of_each_split_and_every_other_row():
    table = factories.table(n=900)
    is_kept = table.splits != "certification"

    rehearsal = with_stand_in_rows(table)

    assert np.array_equal(rehearsal.splits, table.splits)
    assert np.array_equal(rehearsal.labels[is_kept], table.labels[is_kept])
    assert not np.array_equal(rehearsal.labels, table.labels)


@pytest.mark.parametrize("stand_ins", [with_stand_in_rows, *(partial(with_drawn_rows, seed=seed) for seed in (0, 1))])
def test_stand_ins_do_not_depend_on_the_labels_that_they_replace(stand_ins):
    table = factories.table(n=900)
    relabeled = replace(table, labels=np.where(table.splits == "certification", 0, table.labels))

    assert np.array_equal(stand_ins(relabeled).labels, stand_ins(table).labels)


def test_drawn_rows_vary_as_much_as_a_new_sample_differs_from_the_known_one():
    table = factories.table(n=900)
    is_replaced = table.splits == "certification"

    shares = [np.mean(with_drawn_rows(table, seed).labels[is_replaced] == 0) for seed in range(0, 200, 2)]

    share = np.mean(table.labels[~is_replaced] == 0)
    variance = share * (1 - share) * (1 / is_replaced.sum() + 1 / (~is_replaced).sum())
    assert np.std(shares) == pytest.approx(np.sqrt(variance), rel=0.2)


# --- The comparison ---


@pytest.mark.slow
def test_the_table_the_json_and_the_page_have_the_same_rows(folder, tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(comparison, "REHEARSALS", 4)
    what_ifs = ("cascade=null", "load=2x & L4=0.50", "p99=1 ms", "cascade=[small]")
    lines = compare(capsys, folder, *what_ifs, options=["--html", str(tmp_path / "options.html")]).splitlines()
    rows = json.loads(compare(capsys, folder, *what_ifs, options=["--json"]))
    page = (tmp_path / "options.html").read_text()

    now, searched, doubled, impossible, failing = rows
    assert [row["name"] for row in rows] == ["now", "cascade=null", "load=2x, L4=0.50", "p99=1 ms", "cascade=[small]"]
    assert [row["is_forecast"] for row in (now, searched, doubled, failing)] == [False, True, False, True]
    assert impossible["plan"] is None
    assert "would not be certified" in failing["problem"]
    assert (searched["outlook"]["chance_to_pass"], failing["outlook"]["chance_to_pass"]) == (1, 0)
    low = re.escape(dollars(searched["outlook"]["low_usd_per_month"]))
    assert any(re.match(f"  searched cascade +over 90% +{low}", line) for line in lines)

    for row in (now, searched, doubled):
        plan = coe.Plan.model_validate(row["plan"])
        summary = row["summary"]
        figures = [f"${usd(plan):,.0f}", formatting.usd(summary["usd_per_million"]), summary["accuracy"]["text"]]
        figures.append(formatting.seconds(plan.latency_bound_s))
        if row is not now:
            figures.append(dollars(abs(usd(plan) - now["summary"]["cost"]["value"])))

        line = next(line for line in lines if line.startswith(f"  {row['title']}"))
        assert (f"~{figures[0]}" in line) == row["is_forecast"]
        assert all(figure in line and figure in page for figure in figures)

    assert "fails" in next(line for line in lines if line.startswith("  small alone"))
    assert lines[0].startswith("Cheapest at 120 queries/s, if it is certified: searched cascade, at $")
    assert lines[0] in page
    assert "Cost per million queries." in page


@pytest.mark.slow
def test_half_the_load_is_not_called_the_cheapest(folder, capsys):
    assert compare(capsys, folder, "load=0.5x").startswith("The loads differ, so compare the cost per 1M queries.")


@pytest.mark.slow
def test_an_unchanged_cascade_keeps_its_figures_under_another_limit(folder, capsys, monkeypatch):
    monkeypatch.setattr(comparison, "REHEARSALS", 2)

    now, looser = json.loads(compare(capsys, folder, "accuracy=5%", options=["--json"]))

    assert looser["is_forecast"]
    for name in ("cost", "baseline", "escalated", "accuracy"):
        assert looser["summary"][name] == now["summary"][name]


@pytest.mark.long
def test_the_range_of_a_forecast_contains_the_price_of_its_edit_and_spends_no_budget(tmp_path, capsys):
    promise = PROMISE | {"load": "2000/s"}
    folder = write(tmp_path, cascade=[{"ask": "small", "answer_if": "confidence"}, "large"], promise=promise)
    coe.open(folder).cascades()

    _, row = json.loads(compare(capsys, folder, "accuracy=4%", options=["--json"]))
    assert len(coe.read(folder / ".coe" / "looks.yaml").questions) == 1

    written = rewrite(folder, {"promise": promise | {"accuracy": "within 4% of large"}}).plan()
    low_usd, high_usd = row["outlook"]["low_usd_per_month"], row["outlook"]["high_usd_per_month"]
    assert low_usd < high_usd
    assert low_usd <= usd(written) <= high_usd


@pytest.mark.parametrize(
    ("changes", "title"),
    [
        ({}, "now"),
        ({"cascade": "null", "load": "2x"}, "searched cascade, 2x the load"),
        ({"accuracy": "5%", "p99": "100 ms"}, "accuracy within 5%, p99 within 100 ms"),
        ({"L4": "0.55", "placement.large": "T4"}, "L4 at $0.550 an hour, large on T4"),
        ({"service.scaling": False, "most_tiers": 3}, "without autoscaling, most tiers: 3"),
    ],
)
def test_a_what_if_is_named_in_words(changes, title):
    assert title_of(changes, None, coe.machines([L4]).offers) == title


# --- What the check names unasked ---


@pytest.mark.slow
def test_the_check_names_a_much_cheaper_searched_cascade_at_the_price_of_its_what_if(folder):
    project = coe.open(folder)
    opening = " ".join(str(project.check()).split("\n\n")[0].split())

    assert f"A searched cascade would cost about ${usd(project.plan(what_if={'cascade': None})):,.0f}" in opening
    assert len(coe.read(folder / ".coe" / "looks.yaml").questions) == 1


@pytest.mark.slow
def test_a_cascade_that_fails_its_test_opens_without_a_saving(tmp_path):
    first_line = str(coe.open(write(tmp_path, cascade=gate(0.51))).check()).splitlines()[0]

    assert first_line.startswith("Not certified")
    assert "saved" not in first_line


@pytest.mark.slow
def test_the_check_warns_of_the_upload_limit(folder, monkeypatch):
    assert "upload_too_large" not in [note.code for note in coe.open(folder).check().notes]

    monkeypatch.setattr(serving_notes, "MAX_BYTES", 100)
    assert "upload_too_large" in [note.code for note in coe.open(folder).check().notes]


# --- Stored simulations ---


@pytest.mark.slow
def test_a_later_command_repeats_no_simulation(folder, monkeypatch):
    runs = []

    def counted(*arguments):
        runs.append(None)
        return compiled_engine.run_totals(*arguments)

    monkeypatch.setattr(verify, "run_totals", counted)
    monkeypatch.setattr(SIMULATIONS, "_results", {})
    first = coe.open(folder).plan(what_if={"load": "777/s"})
    simulated = len(runs)

    monkeypatch.setattr(SIMULATIONS, "_results", {})
    again = coe.open(folder).plan(what_if={"load": "777/s"})

    assert len(runs) == simulated > 0
    assert again.placements == first.placements


# --- Reading the changes ---


def settings_after(folder, changes):
    project = coe.open(folder)
    return edited(project, changes, lambda: coe.machines([T4, L4]).offers)[0].file


def test_a_quota_of_a_family_keeps_its_unit():
    keys = {"machines": [T4, L4], "quotas": {"aws/g*": "4 GPUs"}}
    edit_machines(keys, "quota.aws/g*", 5, coe.machines(keys["machines"], quotas=keys["quotas"]).offers)

    assert keys["quotas"] == {"aws/g*": "5 GPUs"}


def test_the_price_of_a_gpu_type_applies_to_each_device():
    keys = {"machines": [L4, "aws/g6.12xlarge"]}
    edit_machines(keys, "L4", 0.5, coe.machines(keys["machines"]).offers)

    assert [offer.usd_per_hour for offer in coe.machines(keys["machines"]).offers] == [0.5, 2.0]


def test_a_price_and_a_quota_apply_to_all_parts_of_a_machine():
    box = {"vcpus": 16, "memory_gib": 64, "usd_per_hour": 0.9, "accelerators": {"T4": 1, "L4": 2}}
    keys = {"machines": [{"box": box}]}
    offers = coe.machines(keys["machines"]).offers

    edit_machines(keys, "box", 0.3, offers)
    edit_machines(keys, "quota.box", 2, offers)

    parts = coe.machines(keys["machines"]).offers
    assert [part.usd_per_hour for part in parts] == pytest.approx([0.1, 0.2])
    assert [part.quota for part in parts] == [2, 2]


@pytest.mark.parametrize(("usd", "message"), [(-1, "greater than or equal to 0"), (float("inf"), "finite number")])
def test_an_impossible_price_is_refused(usd, message):
    keys = {"machines": [L4]}
    edit_machines(keys, "L4", usd, coe.machines([L4]).offers)

    with pytest.raises(coe.InvalidInput, match=message):
        list(coe.machines(keys["machines"]).offers)


def test_another_percentile_replaces_the_slo(tmp_path):
    imagined = settings_after(write(tmp_path), {"p50": "20 ms"})
    promise = {"accuracy": PROMISE["accuracy"], "load": PROMISE["load"], "p50": "20 ms"}

    assert imagined.promise == rewrite(tmp_path, {"promise": promise}).file.promise


@pytest.mark.parametrize(
    ("load", "changed", "expected"),
    [("120/s", "2x", "240/s"), ("120/s", "400/s", "400/s"), (CYCLE, "240/s", {"mean": "80/s", "peak": "240/s"})],
)
def test_another_load_keeps_its_shape(tmp_path, load, changed, expected):
    imagined = settings_after(write(tmp_path, promise=PROMISE | {"load": load}), {"load": changed})

    assert imagined.promise == rewrite(tmp_path, {"promise": PROMISE | {"load": expected}}).file.promise


def test_a_key_of_a_short_form_keeps_the_others(tmp_path):
    imagined = settings_after(write(tmp_path), {"accuracy.within": "5%"})

    assert imagined.promise == rewrite(tmp_path, {"promise": PROMISE | {"accuracy": "within 5% of large"}}).file.promise


def test_a_load_from_a_file_takes_a_peak(tmp_path):
    (tmp_path / "load.csv").write_text("time,rate\n0,10\n60,30\n")
    imagined = settings_after(write(tmp_path, promise=PROMISE | {"load": "load.csv"}), {"load.peak": "90/s"})

    written = rewrite(tmp_path, {"promise": PROMISE | {"load": {"file": "load.csv", "peak": "90/s"}}})
    assert imagined.promise == written.file.promise


def test_a_plain_value_has_no_keys(tmp_path):
    with pytest.raises(coe.InvalidInput, match="has no keys of its own"):
        settings_after(write(tmp_path), {"load.peak": "90/s"})


@pytest.mark.parametrize(("changes", "where"), [({"load": "2x"}, "what if load=2x: promise"), ({}, "promise")])
def test_an_error_names_its_what_if(changes, where):
    with pytest.raises(coe.InvalidInput) as caught, naming_what_if(changes):
        raise coe.InvalidInput(Problem("promise", "is missing"))

    assert [problem.where for problem in caught.value.problems] == [where]


def test_a_bare_limit_keeps_the_reference_model(tmp_path):
    imagined = settings_after(write(tmp_path), {"accuracy": "5%"})

    assert imagined.promise == rewrite(tmp_path, {"promise": PROMISE | {"accuracy": "within 5% of large"}}).file.promise


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"lod": "5/s"}, "did you mean 'load'"),
        ({"load": "fast"}, "load"),
        ({"service.scalng": "true"}, "did you mean 'scaling'"),
        ({"L4": "cheap"}, "must be a number"),
        ({"gpu_time": "slow"}, "write gpu_time=2x"),
        ({"precision": "float16"}, "write large.precision=float16"),
        ({"cascade": "[small, lage]"}, "lage"),
    ],
)
def test_an_invalid_change_gets_the_error_of_the_file(tmp_path, changes, message):
    with pytest.raises(coe.InvalidInput, match=message):
        settings_after(write(tmp_path), changes)
