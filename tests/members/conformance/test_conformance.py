"""The checks that every runner must pass. Its traits decide which apply; `cases.py` must have a model for it."""

import json
import re
import subprocess
import sys
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import yaml

import coe
from coe.cost.machines import offers
from coe.errors import InvalidInput
from coe.io.data.dataset import DataSet
from coe.members.base import make_runner
from coe.members.predict import answered
from coe.members.profiling.estimate import gpu_fitness
from coe.types.runner_traits import TRAITS
from tests.members.conformance.cases import Cases
from tests.members.conformance.outputs import OWN_ORDER
from tests.support.skips import needs_linux

pytestmark = pytest.mark.slow

OTHER_ORDER = OWN_ORDER[::-1]
WITH_NAMES = {
    **dict.fromkeys(("sklearn", "catboost", "onnx", "transformers", "openai", "server"), ("names",)),
    "callable": ("names", "dicts", "pipeline", "columns", "frame", "series"),
    "deployment": ("names", "dicts", "pipeline", "series"),
    "endpoint": ("names", "dicts", "pipeline", "columns"),
}
"""The forms in which each runner's models can name their classes."""


def runners_with(test):
    return [runner for runner, traits in TRAITS.items() if test(traits)]


@pytest.fixture
def build(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / ".cache"))
    return lambda runner, form="positions", **options: getattr(Cases(tmp_path, monkeypatch), runner)(form, **options)


def assert_own_answers(case, classes, folder):
    pool = case.pool(classes, folder)
    with closing(make_runner(pool.members[0], pool, folder)) as runner:
        runner.load()
        together = runner.ask(case.x)
        alone = [runner.ask(case.x[[row]]) for row in range(8)]

    assert set(case.answers) == set(classes)
    assert [classes[answer] for answer in answered(together.probs, together.answers)] == list(case.answers)
    assert [classes[answered(reply.probs, reply.answers)[0]] for reply in alone] == list(case.answers[:8])
    assert np.concatenate([reply.probs for reply in alone]) == pytest.approx(together.probs[:8], abs=1e-4)


@pytest.mark.parametrize("runner", TRAITS)
def test_answers_are_the_models_own(runner, build, tmp_path):
    assert_own_answers(build(runner), OWN_ORDER, tmp_path)


@pytest.mark.parametrize(("runner", "form"), [(runner, form) for runner in WITH_NAMES for form in WITH_NAMES[runner]])
def test_named_classes_may_be_in_either_order(runner, form, build, tmp_path):
    case = build(runner, form)

    assert_own_answers(case, OWN_ORDER, tmp_path)
    assert_own_answers(case, OTHER_ORDER, tmp_path)


@pytest.mark.parametrize(
    ("runner", "form"),
    [
        *((runner, "positions") for runner in runners_with(lambda traits: traits.can_score)),
        *(("endpoint", form) for form in ("positions", "numbers", "unnamed pipeline")),
    ],
)
def test_another_order_is_refused_and_the_remedy_gives_the_right_answers(runner, form, build, tmp_path):
    case = build(runner, form)
    labels = np.array(list(map(OTHER_ORDER.index, case.answers)))
    data = DataSet(x=case.x, y=labels, items=np.arange(len(labels)).astype(str), splits=np.full(len(labels), "test"))

    with pytest.raises(InvalidInput, match="its order is not") as refusal:
        coe.predict(case.pool(OTHER_ORDER, tmp_path), tmp_path, data)

    remedy = str(refusal.value.problems[0].remedy)
    if TRAITS[runner].has_classes_option:
        case = replace(case, entry=yaml.safe_load(remedy.partition("order: ")[2])["m"])
    else:
        case = build(runner, form, columns=json.loads(re.search(r"\[:, (.*?\])", remedy)[1]))
    assert_own_answers(case, OTHER_ORDER, tmp_path)


@pytest.mark.parametrize(("runner", "form"), [("endpoint", "labeled matrix"), ("deployment", "scored label")])
def test_the_keys_that_an_error_proposes_give_the_right_answers(runner, form, build, tmp_path):
    case = build(runner, form)

    with pytest.raises(InvalidInput) as refusal:
        assert_own_answers(case, OTHER_ORDER, tmp_path)

    keys = yaml.safe_load(re.search("`(.*?)`", str(refusal.value.problems[0].remedy))[1])
    for order in (OWN_ORDER, OTHER_ORDER):
        assert_own_answers(replace(case, entry=case.entry | keys), order, tmp_path)


@pytest.mark.parametrize("runner", runners_with(lambda traits: traits.uses_gpu))
def test_a_runner_for_gpus_has_a_fitness_test(runner, build, tmp_path):
    case = build(runner)
    pool = case.pool(OWN_ORDER, tmp_path)

    assert gpu_fitness(pool.members[0], pool, tmp_path, case.x).verdict == "runs"


@pytest.mark.parametrize("precision", ["int8", "float16"])
def test_the_student_t5_conforms(precision, build, tmp_path):
    case = build("t5_student", precision)
    assert_own_answers(case, OWN_ORDER, tmp_path)

    pool = case.pool(OWN_ORDER, tmp_path)
    if precision == "float16":
        assert gpu_fitness(pool.members[0], pool, tmp_path, case.x).verdict == "runs"


def assert_planned_memory_covers_the_peak(case, folder):
    pool = case.pool(OWN_ORDER, folder)
    (profile,) = coe.estimated_profiles(pool, folder, offers(["aws/c7i.xlarge"]), case.x, max_seconds=0).profiles

    (folder / "pool.json").write_text(pool.model_dump_json())
    command = [sys.executable, "-m", "tests.members.conformance.peak_memory", folder]
    peak_gib, final_gib = map(float, subprocess.check_output(command, cwd=Path(__file__).parents[3]).split())

    print(f"{pool.members[0].runner}: {peak_gib:.3f} at the peak, then {final_gib:.3f} of {profile.memory_gib:.2f} GiB")
    assert peak_gib <= profile.memory_gib


@needs_linux("/proc")
@pytest.mark.long
@pytest.mark.parametrize("runner", runners_with(lambda traits: not traits.is_remote))
def test_the_planned_memory_covers_a_small_model(runner, build, tmp_path):
    assert_planned_memory_covers_the_peak(build(runner), tmp_path)


@needs_linux("/proc")
@pytest.mark.long
@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("form", ["module", "hashed module", "checkpoint", "safetensors", "graph", "transformer"])
def test_the_planned_memory_covers_a_large_network(form, build, tmp_path):
    assert_planned_memory_covers_the_peak(build("large_network", form), tmp_path)
