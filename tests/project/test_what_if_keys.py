"""Each form of a what-if's key has the effect of one edit of `coe.yaml`."""

import pytest
import yaml

import coe
from coe.errors import Problem
from coe.placement.assumptions import Assumptions
from coe.project.folder import ProjectFolder
from coe.project.what_if.edits import describe, edited, naming_what_if, parse_changes
from tests.project.gateway_case import GATEWAY

T4 = "aws/g4dn.xlarge"
PROMISE = {"accuracy": "within 2% of large", "p99": "2 s", "load": "120/s"}
MODELS = {"small": "models:small", "small.v2": "models:newer", "large": "models:large"}
SETTINGS = {"models": MODELS, "data": "rows.csv", "machines": [T4], "promise": PROMISE}


@pytest.fixture
def project_with(tmp_path):
    """Return a function that writes `coe.yaml` with other keys, and opens it."""

    def write(base=SETTINGS, **keys):
        settings = {key: value for key, value in (base | keys).items() if value != "absent"}
        (tmp_path / "coe.yaml").write_text(yaml.safe_dump(settings, sort_keys=False))
        return ProjectFolder(tmp_path)

    return write


def edit(project, changes):
    return edited(project, changes, lambda: coe.machines([T4]).offers)


def file_after(project, changes):
    return edit(project, changes)[0].file


def promise(**keys):
    return {"promise": {key: value for key, value in (PROMISE | keys).items() if value is not None}}


# --- The command line ---


def test_a_word_is_split_at_its_first_equals_sign():
    words = ["load=2x", "cascade=[{ask: small, answer_if: confidence >= 0.9}, large]"]

    assert parse_changes(words) == {"load": "2x", "cascade": "[{ask: small, answer_if: confidence >= 0.9}, large]"}


@pytest.mark.parametrize("word", ["load", "load=", "=2x", "="])
def test_a_word_needs_a_key_and_a_value(word):
    with pytest.raises(coe.InvalidInput, match="must be KEY=VALUE"):
        parse_changes([word])


def test_changes_are_described_as_they_would_be_typed():
    changes = {"cascade": "[large]", "machines": ["here"], "service.scaling": True}

    assert describe(changes) == "cascade=[large], machines=[here], service.scaling=true"


def test_an_error_without_a_place_is_located_at_its_what_if():
    with pytest.raises(coe.InvalidInput) as caught, naming_what_if({"gpu_time": "0x"}):
        raise coe.InvalidInput(Problem("", "must be a factor above 0"))

    assert [problem.where for problem in caught.value.problems] == ["what if gpu_time=0x"]


# --- Settings ---

TIMINGS = {"large": {"T4": {1: "9 ms", 8: "20 ms"}}}
CYCLE = {"mean": "30/s", "peak": "120/s"}
LABEL_FREE = promise(accuracy=None, differs="at most 2% from large")

# The changes, the keys of the file before them, and the keys of the same edit by hand.
EDITS = [
    ({"promise.load": "2x"}, {}, promise(load="240/s")),
    ({"load": "2.5 x"}, {}, promise(load="300/s")),
    ({"load": "0.5x"}, promise(load=CYCLE), promise(load={"mean": "15/s", "peak": "60/s"})),
    ({"load": "50/s"}, promise(load=CYCLE), promise(load={"mean": "12.5/s", "peak": "50/s"})),
    ({"load": CYCLE}, {}, promise(load=CYCLE)),
    ({"load": {"mean": "1/s", "peak": "9/s"}}, promise(load=CYCLE), promise(load={"mean": "1/s", "peak": "9/s"})),
    ({"load.mean": "50/s"}, promise(load=CYCLE), promise(load={"mean": "50/s", "peak": "120/s"})),
    ({"load": "120/s", "p99": "2 s", "accuracy": "within 2% of large"}, {"promise": "absent"}, {}),
    ({"differs": "5%"}, {}, promise(accuracy=None, differs="at most 5% from large")),
    ({"accuracy": "5%"}, LABEL_FREE, promise(accuracy="within 5% of large")),
    ({"accuracy": "within 5% of small"}, {}, promise(accuracy="within 5% of small")),
    ({"confidence": "99%"}, {}, promise(confidence="99%")),
    ({"spot": "50%"}, {}, promise(spot="50%")),
    ({"most_tiers": "3"}, {}, {"most_tiers": 3}),
    ({"cascade": "null"}, {"cascade": ["large"]}, {}),
    ({"share_replicas": "null"}, {"share_replicas": False}, {}),
    ({"monitoring": "null"}, {}, {"monitoring": None}),
    ({"service.grpc_port": None}, {"service": {"grpc_port": 9, "port": 81}}, {"service": {"port": 81}}),
    ({"service.port": "81"}, {"service": {"logs": "json"}}, {"service": {"logs": "json", "port": 81}}),
    (
        {"service.scaling.target_utilization": "70%"},
        {"service": {"scaling": True}},
        {"service": {"scaling": {"target_utilization": "70%"}}},
    ),
    ({"data.label": "answer"}, {}, {"data": {"file": "rows.csv", "label": "answer"}}),
    ({"memory_gib.small.v2": "3"}, {}, {"memory_gib": {"small.v2": 3}}),
    ({"placement.small.v2": "T4"}, {}, {"placement": {"small.v2": "T4"}}),
    ({"models.small.v2": "models:other"}, {}, {"models": MODELS | {"small.v2": "models:other"}}),
    ({"models.smaller": "models:other"}, {}, {"models": MODELS | {"smaller": "models:other"}}),
    ({"timings.large.T4.8": "30 ms"}, {"timings": TIMINGS}, {"timings": {"large": {"T4": {1: "9 ms", 8: "30 ms"}}}}),
    ({"timings.large.T4": {2: "5 ms"}}, {"timings": TIMINGS}, {"timings": {"large": {"T4": {2: "5 ms"}}}}),
    ({"timings.small.v2.T4.1": "5 ms"}, {}, {"timings": {"small.v2": {"T4": {1: "5 ms"}}}}),
    ({"prevalence.1": "5%"}, {}, {"prevalence": {"1": "5%"}}),
    ({"quotas.aws/g4dn.*": "8 vCPUs"}, {}, {"quotas": {"aws/g4dn.*": "8 vCPUs"}}),
    ({"quotas": {"aws/g*": "8 vCPUs"}}, {}, {"quotas": {"aws/g*": "8 vCPUs"}}),
    ({"T4": "0.1"}, {}, {"machines": [{T4: {"usd_per_hour": 0.1}}]}),
]


@pytest.mark.parametrize(("changes", "before", "after"), EDITS, ids=[describe(changes) for changes, _, _ in EDITS])
def test_a_change_gives_the_settings_of_the_edited_file(project_with, changes, before, after):
    variant, assumptions = edit(project_with(**before), changes)

    assert variant.file == project_with(**after).file
    assert assumptions == Assumptions()


@pytest.mark.parametrize("key", ["large.precision", "models.large.precision"])
def test_a_models_key_needs_no_section(project_with, key):
    def with_precision(precision):
        return project_with(models=MODELS | {"large": {"huggingface": "owner/large", "precision": precision}})

    assert file_after(with_precision("float32"), {key: "float16"}) == with_precision("float16").file


@pytest.mark.parametrize("key", ["precision", "engine"])
def test_a_models_key_without_a_model_proposes_the_last_one(project_with, key):
    with pytest.raises(coe.InvalidInput, match=f"write large.{key}=other"):
        edit(project_with(), {key: "other"})


@pytest.mark.parametrize(("value", "peak_per_s"), [("3x", 180), ("45/s", 45)])
def test_a_recorded_load_is_scaled_to_its_new_peak(project_with, tmp_path, value, peak_per_s):
    """At a mean of 40/s, the recording has a peak of 60/s."""
    (tmp_path / "load.csv").write_text("time,rate\n2026-01-01T00:00Z,10\n2026-01-01T00:01Z,30\n")
    recording = {"file": "load.csv", "unit": "per second"}

    load = file_after(project_with(**promise(load=recording | {"mean": "40/s"})), {"load": value}).promise.varying_load

    assert (load.file, load.unit, load.mean, load.peak) == ("load.csv", "per second", None, pytest.approx(peak_per_s))


def test_a_key_of_a_short_form_leaves_the_defaults_unwritten(project_with):
    assert file_after(project_with(), {"data.label": "answer"}).data.model_fields_set == {"file", "label"}


def test_a_change_does_not_reach_another_model_through_an_anchor(project_with):
    shared = {"T4": {1: "9 ms"}}
    anchored = project_with(timings={"small": shared, "large": shared})

    imagined = file_after(anchored, {"timings.large.T4.1": "30 ms"})

    assert imagined == project_with(timings={"small": shared, "large": {"T4": {1: "30 ms"}}}).file


@pytest.mark.parametrize("key", ["cascade.first", "machines.first.quota", "promise.p99.ms"])
def test_the_error_names_the_part_of_a_path_that_has_no_keys(project_with, key):
    with pytest.raises(coe.InvalidInput) as caught:
        edit(project_with(cascade=["large"]), {key: "1"})

    (problem,) = caught.value.problems
    assert (problem.where, problem.rule) == (key.replace(".quota", "").rpartition(".")[0], "has no keys of its own")


def test_a_price_list_is_found_in_the_projects_folder(project_with):
    imagined = file_after(project_with(), {"prices": "prices.yaml"})

    assert imagined.prices == project_with(prices="prices.yaml").file.prices


def test_a_variant_shares_its_projects_folder_and_changes_nothing_in_it(project_with):
    project = project_with()
    text = (project.folder / "coe.yaml").read_text()

    variant, _ = edit(project, {"load": "2x"})

    assert (variant.folder, variant.name, variant.go_on) == (project.folder, project.name, None)
    assert (project.file.promise.load, (project.folder / "coe.yaml").read_text()) == (120, text)


# --- Assumptions ---


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"gpu_time": "0.5x"}, Assumptions(gpu_time_factor=0.5)),
        ({"escalated": "1x"}, Assumptions()),
        ({"escalated": "3x", "gpu_time": "2x"}, Assumptions(gpu_time_factor=2, escalation_factor=3)),
        ({"gpu_time": "2x", "escalated": "3x"}, Assumptions(gpu_time_factor=2, escalation_factor=3)),
    ],
)
def test_an_assumption_changes_no_setting(project_with, changes, expected):
    project = project_with()

    variant, assumptions = edit(project, changes)

    assert (variant.file, assumptions) == (project.file, expected)


@pytest.mark.parametrize("value", ["0x", "-1x", "2", "2x more", f"{10**400}x"], ids=lambda value: value[:8])
def test_an_assumption_needs_a_finite_factor_above_zero(project_with, value):
    with pytest.raises(coe.InvalidInput, match="must be a factor above 0"):
        edit(project_with(), {"escalated": value})


def test_the_escalations_of_a_gateway_are_a_setting_of_its_traffic(project_with):
    gateway = yaml.safe_load(GATEWAY)

    variant, assumptions = edit(project_with(gateway), {"escalated": "30%"})

    assert (variant.file, assumptions) == (project_with(gateway, traffic={"escalated": "30%"}).file, Assumptions())


@pytest.mark.parametrize(("base", "key"), [(yaml.safe_load(GATEWAY), "gpu_time"), (SETTINGS, "prompt_tokens")])
def test_a_key_of_the_other_kind_of_project_is_unknown(project_with, base, key):
    with pytest.raises(coe.InvalidInput, match=rf"promise.*{key}"):
        edit(project_with(base), {key: "2x"})
