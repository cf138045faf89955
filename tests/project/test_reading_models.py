"""What a project learns about a model from Ray Serve, from its log and from its raw outputs."""

from dataclasses import replace

import numpy as np
import pytest

import coe
from coe.deploy.commands import Classifiers
from coe.deploy.retraining.data_key import _classes_from_rows
from coe.deploy.services.project import ClassifierProject
from coe.errors import Unavailable
from coe.members.deployment_entry import ReplicaSettings
from coe.members.devices import local_hardware
from coe.members.profiling.deployments import time_deployment
from coe.project.cache import digest
from coe.project.stages.log_classes import classes_in_log
from coe.types import Pool
from tests.project.test_serve_deployments import LARGE, application, label_of, runner_for, write_project  # noqa: F401

# ruff: noqa: F811

DIFFERS = {"differs": "at most 5% from large", "p99": "500 ms", "load": "400/s"}
X = np.random.default_rng(0).normal(size=(40, 2)).astype(np.float32)


def notes_of(notes, code):
    return [str(note) for note in notes if note.code == code]


def write_unlabeled(folder, **data):
    write_project(folder, data={"file": "rows.csv", **data}, promise=DIFFERS)
    rows = [("p", "q", "reply"), *((*row, label_of(row)) for row in X)]
    (folder / "rows.csv").write_text(
        "\n".join(",".join(map(str, row[: 3 if "answers" in data else 2])) for row in rows)
    )
    return ClassifierProject(folder, go_on=lambda _: True)


# --- Settings in Ray Serve ---


@pytest.mark.parametrize(
    ("num_gpus", "keys", "share"),
    [(0.25, {}, 0.25), (0.1, {}, 0.25), (0.25, {"gpus": 0.5}, 0.5), (0, {}, 1), (2, {}, 1)],
)
def test_a_replica_pays_for_what_it_reserves_also_away_from_the_cluster(tmp_path, application, num_gpus, keys, share):
    write_project(tmp_path, LARGE | keys)

    for settings in (ReplicaSettings(num_gpus=num_gpus), None):
        application.settings = settings
        assert coe.open(tmp_path).prices.api("serve:large").servers.usd_per_hour == pytest.approx(0.8 * share)


@pytest.mark.slow
def test_settings_that_conflict_with_the_plan_get_warnings(tmp_path, application):
    write_project(tmp_path, LARGE | {"gpus": 1})
    application.settings = ReplicaSettings(num_gpus=0.5, max_ongoing_requests=5, max_queued_requests=2)
    assert len(notes_of(coe.open(tmp_path).check().notes, "deployment_settings")) == 3

    application.settings = ReplicaSettings(num_gpus=1, max_ongoing_requests=16)
    assert not notes_of(coe.open(tmp_path).check().notes, "deployment_settings")


def limit_queue(application, size):
    call = application.call

    def limited(batches):
        outputs, seconds = call(batches)
        return outputs[:size] + [Exception("BackPressureError: Request dropped")] * len(outputs[size:]), seconds

    application.call = limited


@pytest.mark.parametrize(("replicas", "sizes"), [(1, [1, 2]), (5, [1])])
def test_calls_slow_down_under_backpressure(tmp_path, application, replicas, sizes):
    application.replicas = replicas
    limit_queue(application, 3)
    runner = runner_for(tmp_path)

    assert ["ab"[answer] for answer in runner.predict(X).argmax(axis=1)] == list(map(label_of, X))
    assert list(map(len, application.calls)) == [16, 8, 4, *[2] * 20]

    pool = Pool(classes=("a", "b"), input_shape=(2,), members=(runner.inner.member,))
    assert list(time_deployment(pool.members[0], pool, tmp_path, X)) == sizes


def test_a_queue_that_stays_full_is_named(tmp_path, application):
    limit_queue(application, 0)

    with pytest.raises(Unavailable, match="Raise its `max_queued_requests`"):
        runner_for(tmp_path).predict(X)


# --- The classes ---


@pytest.mark.parametrize(
    ("output", "shown"),
    [
        ([0.9, 0.1], "[0.9, 0.1], which is read as 'a'"),
        (0.9, "0.9, which is read as 'b'"),
        (1, "1, which"),
        ("a", None),
    ],
)
def test_an_assumed_order_shows_a_raw_output_without_further_calls(tmp_path, application, output, shown):
    application.answer = lambda _: output
    write_unlabeled(tmp_path, classes=["a", "b"]).predictions()
    application.calls.clear()

    notes = notes_of(ClassifierProject(tmp_path).stages.predictions.notes(), "assumed_class_order")

    assert [f"large returned {shown}" in note for note in notes] == ([True] if shown else [])
    assert not application.calls


def test_the_example_that_an_earlier_release_has_stored_still_shows_an_assumed_order(tmp_path, application):
    application.answer = lambda _: [0.9, 0.1]
    project = write_unlabeled(tmp_path, classes=["a", "b"])
    project.predictions()
    name = f"readings/{digest('large')[:16]}.txt"
    project.cache.store_text(name, project.cache.recorded_inputs(name), "[0.8, 0.2], which is read as 'a'")

    (note,) = notes_of(ClassifierProject(tmp_path).stages.predictions.notes(), "assumed_class_order")

    assert "large returned [0.8, 0.2]" in note


@pytest.mark.parametrize(
    ("replies", "classes"),
    [
        ([f"intent_{n:03}" for n in range(151)] * 5, tuple(f"intent_{n:03}" for n in range(151))),
        (["spam", "spam ", "Spam", "not spam", "", None] * 9 + ["I cannot help with that."], ("not spam", "spam")),
        ([10, 2.0, "1"] * 2, ("1", "2", "10")),
        (["The review is positive.", "The review is negative."] * 9, ()),
        (["Verdict: yes", "Verdict: no"] * 9, ()),
        (['{"label": "a"}', '{"label": "b"}'] * 9, ()),
        ([0.25, 0.75] * 9, ()),
        ([f"order {n}" for n in range(50)], ()),
    ],
    ids=["intents", "untidy", "integers", "sentences", "prefixed", "json", "scores", "free text"],
)
def test_only_plain_replies_are_classes(replies, classes):
    assert classes_in_log(replies) == classes


@pytest.mark.usefixtures("application")
def test_a_log_needs_no_list_of_classes(tmp_path):
    project = write_unlabeled(tmp_path, answers="reply")
    table = project.predictions()

    answers = table.answers[:, table.members.index("large")]
    assert [table.classes[answer] for answer in answers] == list(map(label_of, project.data.x))
    assert notes_of(project.stages.inputs.notes(), "classes_from_log")
    assert _classes_from_rows(project) == ("a", "b")


# --- The next step ---


@pytest.mark.slow
def test_a_local_start_is_advised_only_if_the_models_fit(tmp_path, monkeypatch):
    timings = {name: {"core": {1: "0.1 ms"}} for name in ("small", "large")}
    write_project(
        tmp_path, "front_model:predict", data="rows.csv", timings=timings, memory_gib={"small": 3, "large": 3}
    )
    here = local_hardware.hardware()

    def advice(memory_gib):
        monkeypatch.setattr(local_hardware, "hardware", lambda: replace(here, memory_gib=memory_gib))
        return Classifiers(ClassifierProject(tmp_path)).check().notes[-1]

    assert "serve run" in advice(16)
    assert "coe plan --write" in advice(2)
