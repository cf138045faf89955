"""Projects with models in the hub's formats: what `coe check` says, and when."""

from __future__ import annotations

import csv
import shutil
from pathlib import Path
from typing import Any

import numpy as np
import pytest

pytest.importorskip("transformers", reason="needs pip install '.[transformers]'")

import coe
from coe.api import Project
from coe.cost import machines
from coe.cost.estimate import CoreTimes, estimated, speed_of
from coe.deploy.services.deployable import deployable
from coe.deploy.up.check_samples import sample_files
from coe.errors import InvalidInput, Problem, Unavailable
from coe.members.base import Checked
from coe.members.hub.tokenizing import TextEncoder
from coe.members.profiling.estimate import core_times
from coe.project.proposal import proposal
from coe.project.stages import hub_models
from coe.serving.cluster.smoke_check import _difference
from coe.serving.model_loading import check_outputs, loaded
from tests.members.tiny_models import NAMES, alone, photos, saved, texts, vit

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("hub")]
ITEMS = texts(300)


def project(folder: Path, models: str, told: list[str] | None = None, data: str = "data.csv") -> Project:
    (folder / "coe.yaml").write_text(
        f"name: hub\nmodels: {{{models}}}\ndata: {data}\nmachines: [aws/c7i.large]\n"
        "promise: {accuracy: within 5% of best, p99: 1 s, load: 5/s}"
    )
    return Project(folder, None if told is None else lambda step, *_: told.append(step))


def labelled(folder: Path, meant: Any = NAMES, **config: Any) -> np.ndarray:
    """Save a model that often gives each class, and its answers as labels. Rows of a class named None are omitted."""
    model, tokenizer = saved(folder / "m", **config)
    bias = model.classifier.bias.data
    bias -= bias.new_tensor(np.log(alone(model, tokenizer, ITEMS[:40])).mean(axis=0))
    model.save_pretrained(folder / "m")
    probs = alone(model, tokenizer, ITEMS)
    rows = [(text, meant[best]) for text, best in zip(ITEMS, probs.argmax(axis=1), strict=True) if meant[best]]
    with open(folder / "data.csv", "w", newline="") as file:
        csv.writer(file).writerows([("text", "label"), *rows])
    return probs


def test_check_compares_with_the_pipeline_and_replicas_with_stored_outputs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The data lack the class b, which the service answers all the same."""
    probs = labelled(tmp_path, ("a", None, "c"))
    monkeypatch.setattr("coe.project.stages.cpu_timer.TIMING_S", 0.1)
    for _ in range(2):
        check = project(tmp_path, "m: m").check()
        assert "m matches its pipeline on 20 rows" in check.details()
    pool, placement = check.plan.pool, check.plan.placements[0]
    assert pool.classes == ("a", "c", "b")
    served = loaded(pool, placement, str(tmp_path)).predict(np.array(ITEMS)[:, None])
    assert served == pytest.approx(probs[:, [0, 2, 1]], abs=1e-4)
    certified = project(tmp_path, "m: m").predictions()
    assert not _difference("m", certified.probs[0, 0] + 0.001, certified)
    assert "the probability of 'b' from the certified" in _difference("m", np.array([0, 0, 1]), certified)["m"]
    for name, text in sample_files(deployable(project(tmp_path, "m: m")), check.plan, print).texts.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    right = TextEncoder.encode
    monkeypatch.setattr(TextEncoder, "encode", lambda self, items: right(self, [text[:-1] for text in items]))
    with monkeypatch.context() as patch:
        patch.delattr("coe.members.hub.tasks.Task._pipeline")  # which would load a second copy
        runner = loaded(pool, placement, str(tmp_path))
    with pytest.raises(Unavailable, match="failed its self-check.*does not start"):
        check_outputs(runner, pool, placement, str(tmp_path), None)
    with pytest.raises(InvalidInput, match="must match its pipeline.*a synthetic item"):
        check_outputs(runner, pool, placement, str(tmp_path / "without-samples"), None)
    with pytest.raises(InvalidInput, match=r"differs on the item '\d+', got [\d.]+ for '.' instead of"):
        project(tmp_path, "other: m").check()


def test_a_comparison_with_the_pipeline_outlasts_an_upgrade(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    labelled(tmp_path)
    opened = project(tmp_path, "m: m")
    pool = opened.stages.inputs.pool
    opened.predictions()
    before = hub_models.pipeline_comparisons(opened, pool)

    monkeypatch.setattr("coe.project.cache.release_id", lambda: "the next release")

    assert "m matches its pipeline" in before[0]
    assert hub_models.pipeline_comparisons(opened, pool) == before


def test_predict_and_cached_outputs_meet_the_comparison_with_the_pipeline(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def differs(*_: Any) -> str:
        raise InvalidInput(Problem("m", "must match its pipeline"))

    labelled(tmp_path)
    opened = project(tmp_path, "m: m")
    opened.predictions()
    monkeypatch.setattr(Checked, "compare", differs)

    project(tmp_path, "m: m").predictions()  # it is not compared twice
    with pytest.raises(InvalidInput, match="must match its pipeline"):
        coe.predict(opened.pool, tmp_path, opened.data)

    shutil.rmtree(tmp_path / ".coe/compared")
    with pytest.raises(InvalidInput, match="must match its pipeline"):
        project(tmp_path, "m: m").predictions()


@pytest.mark.parametrize("labels", [("LABEL_0", "LABEL_1", "LABEL_2"), NAMES], ids=["numbers", "names"])
def test_permuted_labels_are_rejected_with_a_working_remedy(tmp_path: Path, labels: Any) -> None:
    """Names in a wrong order: https://github.com/yya518/FinBERT/issues/17."""
    labelled(tmp_path, ("c", "a", "b"), labels=labels)
    with pytest.raises(InvalidInput, match="0% correct answers, and 100% with another") as refused:
        project(tmp_path, "m: m", told := []).predictions()
    assert "running the models" not in told
    table = project(tmp_path, str(refused.value).partition("model's order: ")[2]).predictions()
    assert (table.answers[:, 0] == table.labels).all()


def test_errors_of_all_models_are_reported_before_any_model_runs(tmp_path: Path) -> None:
    labelled(tmp_path)
    saved(tmp_path / "tags", problem_type="multi_label_classification")
    saved(tmp_path / "pets", labels=("cat", "dog"))
    with pytest.raises(InvalidInput, match=r"'tags'.*multi-label classification.*\n.*'pets'.*same classes as the data"):
        project(tmp_path, "m: m, tags: tags, pets: pets", told := []).check()
    assert not [step for step in told if step.startswith("ask")]


def test_preflight_sample_runs_first_and_its_predictions_are_reused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    probs = labelled(tmp_path)
    saved(tmp_path / "guess", num_hidden_layers=2)
    monkeypatch.setattr(hub_models, "LONG_RUN_S", 0.0)
    table = project(tmp_path, "m: m, guess: guess", told := []).predictions()
    assert table.probs[:, 0] == pytest.approx(probs, abs=1e-4)
    early = "\n".join(told[: told.index("running the models")])
    assert "has 100% accuracy on" in early
    assert "Savings are unlikely" in early


def test_images_reach_hub_models_and_functions_as_files(tmp_path: Path) -> None:
    vit(tmp_path / "m")
    for path in photos(tmp_path / "all"):
        (kind := tmp_path / "photos" / NAMES[int(path.stem) % 3]).mkdir(parents=True, exist_ok=True)
        path.rename(kind / path.name)
    (tmp_path / "by_shape.py").write_text("def f(photos): return ['a' if p.width < p.height else 'b' for p in photos]")
    table = project(tmp_path, "m: m, shape: 'by_shape:f'", data="photos").predictions()
    assert table.items[table.answers[:, 1] == 1].tolist() == ["b/1.jpeg"], "the first is wide until it is turned"


def test_gpu_estimate_speeds_up_neither_a_cpu_engine_nor_decoding() -> None:
    """Of 100 ms, 20 are decoding: 30 on a vCPU.

    The rest takes twice as long in torch: 160 / 50 on a T4, and 2 for the call.
    """
    t4 = next(offer for offer in machines.offers(["aws/g4dn.xlarge"]).offers if offer.accelerators_per_node)
    facts = {"member": "m", "memory_gib": 1, "load_s": 1, "uses_gpu": True, "machine": "", "code": "0" * 64}
    times = CoreTimes(seconds={1: 0.1}, host_share=0.2, network_share=1.6, **facts)
    assert estimated(times, t4, speed_of(t4), "2026-01-01").timings[0].latency_p50_s == pytest.approx(0.0352)


def test_the_baseline_is_priced_in_torch_and_gpus_from_counted_operations(tmp_path, monkeypatch):
    labelled(tmp_path)
    measured = {}

    def time_with_fast_engine(member, *args, **options):
        """Run the model in torch, and report times as if coe's engine were four times as fast."""
        in_torch = member.model_copy(update={"options": member.options | {"engine": "torch"}})
        measured[member.name] = core_times(in_torch, *args, **options)

        speedup = 1 if member.options.get("engine") == "torch" else 4
        seconds = {size: 0.04 * size / speedup for size in (1, 2, 4)}
        steady = {"wait_s": None, "slowest": None, "host_share": 0.0}
        return measured[member.name].model_copy(update={"seconds": seconds, "network_share": speedup, **steady})

    monkeypatch.setattr("coe.project.stages.cpu_timer.TIMING_S", 0.0)
    monkeypatch.setattr("coe.project.stages.cpu_timer.core_times", time_with_fast_engine)
    (tmp_path / "coe.yaml").write_text(
        "models: {m: m}\ndata: data.csv\nmachines: [aws/c7i.large, {aws/g4dn.xlarge: 100}]\nstudents: []\n"
        "promise: {accuracy: within 5% of best, p99: 2 s, load: 400/s}"
    )

    month = coe.monthly(Project(tmp_path).plan())

    assert month.single_in_words == "m alone in torch"
    assert 3 < month.single_usd / month.usd < 5

    # Per token, the only layer has six 16 x 16 matrices. A text has 4 to 13 tokens.
    token_flops = 2 * 6 * 16 * 16
    assert 4 * token_flops < measured["m"].work.flops < 2 * 13 * token_flops


def test_init_leaves_the_precision_open_and_proposes_pipelined_tokenization(tmp_path: Path) -> None:
    labelled(tmp_path)
    (tmp_path / "coe.yaml").write_text(proposal(tmp_path))

    proposed = Project(tmp_path)

    assert [(member.name, member.precision, member.tokenization) for member in proposed.stages.inputs.pool.members] == [
        ("m", None, "pipelined")
    ]
    assert (proposed.file.reference, proposed.file.trains_students) == ("m", True)


def test_only_pipelined_models_share_their_tokenization_and_their_predictions_stay(tmp_path: Path, monkeypatch) -> None:
    labelled(tmp_path)
    file = (
        "models: {first: m, second: m, large: m}\ndata: data.csv\nmachines: [aws/g4dn.xlarge]\n"
        "cascade: [{ask: [first, second], answer_if: all agree}, large]\n"
        "placement: {first: {shared: true}, second: {shared: true}}\n"
        "promise: {accuracy: within 5% of large, p99: 1 s, load: 5/s}\n"
    )
    (tmp_path / "coe.yaml").write_text(file)
    with monkeypatch.context() as patch:
        patch.setattr("coe.project.stages.inputs._with_pipelined_tokenization", lambda member: member)
        assert list(Project(tmp_path).plan().placements[0].cost_shares()) == ["first", "second"]

    told: list[str] = []
    plan = Project(tmp_path, lambda step, *_: told.append(step)).plan()

    assert [placement.members for placement in plan.placements] == [("first", "second"), ("large",)]
    assert "preprocessing/first+second" in plan.placements[0].cost_shares()
    assert "running the models" not in told
