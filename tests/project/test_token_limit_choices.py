"""The key `long_texts` in a project: its notes, the rows that count, the windows, and `coe score`."""

from __future__ import annotations

import asyncio
import re
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
import transformers

import coe
from coe.cost.window_limits import served_token_limits
from coe.errors import InvalidInput
from coe.members.base import make_runner
from coe.members.hub.tokenizing import MAX_WINDOWS
from coe.members.label_scores import SetCodec
from coe.members.runners.encoder_runner import HEAD, TABLE, save_tokenizer
from coe.members.token_limits import LengthGuard
from coe.project.stages.long_texts import window_limit_notes
from coe.router.balancing import ROUTER
from coe.router.queries import MemberReply
from coe.serving.active_plan import ActivePlan
from coe.serving.cluster.deployment_packages import file_references
from coe.serving.http.text_counts import LONG_TEXTS
from coe.serving.surroundings import ModelAccess
from coe.types import Member, Pool
from tests.support.text_case import save_bert, sentences

pytestmark = pytest.mark.slow

ROOM = 30
"""The tokens of a text that fit beside the special ones. The next window repeats 7 of them."""
CLASSIFIER = "{transformers: m, engine: torch, threshold: {bad: 0.5}}"


def words(count: int) -> str:
    return sentences(1, words=count)[0]


def open_project(folder: Path, keys: str, model: str = CLASSIFIER) -> Any:
    lines = [f"models: {{large: {model}}}", "data: rows.csv", "machines: [aws/c7i.large]", "students: false", keys]
    (folder / "coe.yaml").write_text("\n".join([*lines, "promise: {differs: at most 10%, p99: 2 s, load: 1/s}"]))
    return coe.open(folder)


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A classifier with 60 short texts and 3 that are ten times as long as it reads."""
    save_bert(tmp_path / "m", ("good", "bad"), problem_type=None)
    pd.DataFrame({"text": [*sentences(60), *sentences(3, words=10 * ROOM)]}).to_csv(tmp_path / "rows.csv", index=False)
    return tmp_path


def ask(project: Any, texts: list[str]) -> Any:
    runner = make_runner(project.pool.member("large"), project.pool, project.folder)
    runner.load()
    return runner.ask(np.array(texts)[:, None])


def rejected(project: Any, items: Any) -> list[int]:
    return list(LengthGuard(project.pool.token_limits, project.folder).too_long(items))


def test_by_default_long_rows_are_truncated_and_counted(folder: Path) -> None:
    project = open_project(folder, "")

    assert "3 of 63 rows exceed the 32 tokens that large reads, and are truncated" in project.stages.inputs.notes()[0]
    assert ask(project, [words(ROOM), words(ROOM + 1)]).truncated == [1]
    assert "token_limits" not in project.pool.model_dump()


def test_rejected_rows_are_not_certified_or_planned(folder: Path) -> None:
    project = open_project(folder, "long_texts: reject")
    plan = project.plan()

    assert len(project.data) == len(project.predictions()) == 60
    assert "3 of 63 rows exceed the 30 tokens that large reads. The service rejects" in str(project.data.found)
    assert plan.pool.token_limits[0].tokenizer in file_references(plan)[ROUTER]
    assert plan.workload.payload.tokenized_chars > 0


@pytest.mark.parametrize(
    ("model", "keys", "max_words"),
    [
        pytest.param(CLASSIFIER, "long_texts: reject", ROOM, id="reject"),
        pytest.param("{transformers: m, engine: torch, max_length: 12, long_texts: reject}", "", 10, id="own-entry"),
        pytest.param(CLASSIFIER, "long_texts: windows", MAX_WINDOWS * (ROOM - 7) + 7, id="windows"),
        # "This example is bad." and its separator take six tokens.
        pytest.param("{zero-shot: nli, engine: torch}", "long_texts: reject\nmulti_label: [bad]", 24, id="zero-shot"),
    ],
)
def test_exactly_the_texts_that_the_model_would_cut_are_rejected(
    folder: Path, model: str, keys: str, max_words: int
) -> None:
    save_bert(folder / "nli", ("contradiction", "neutral", "entailment"), problem_type=None)
    project = open_project(folder, keys, model)
    texts = [words(max_words), words(max_words + 1), words(50 * max_words), "x" * 20 * max_words + " a"]

    assert rejected(project, np.array(texts)[:, None]) == ask(project, texts).truncated == [1, 2]


def test_both_texts_of_a_pair_count(folder: Path) -> None:
    pairs = {"query": [words(9)] * 42, "passage": [*sentences(40), words(20), words(21)]}
    pd.DataFrame(pairs).to_csv(folder / "rows.csv", index=False)
    model = "{transformers: m, engine: torch, columns: [query, passage]}"

    assert len(open_project(folder, "long_texts: reject", model).data) == 41  # three special tokens
    with pytest.raises(InvalidInput, match="reads pairs of texts"):
        open_project(folder, "long_texts: windows", model).predictions()


def test_each_label_takes_its_highest_window(folder: Path) -> None:
    pipeline = transformers.pipeline("text-classification", save_bert(folder / "labels"), top_k=None)
    text = words(70)
    parts = [" ".join(text.split()[start : start + ROOM]) for start in (0, 23, 46)]
    expected = pd.DataFrame([{one["label"]: one["score"] for one in row} for row in pipeline(parts)]).max()

    project = open_project(folder, "multi_label: true\nlong_texts: windows", "{transformers: labels, engine: torch}")
    probs = ask(project, ["good film", text]).probs
    scores, _ = SetCodec(project.pool.member("large"), project.pool).decode(probs, probs.argmax(axis=1))

    assert scores[1] == pytest.approx(expected[list(project.pool.labels)].to_numpy(), abs=1e-5)


def test_a_class_with_a_threshold_takes_its_highest_window_and_all_are_priced(folder: Path) -> None:
    text = words(70)
    parts = [" ".join(text.split()[start : start + ROOM]) for start in (0, 23, 46)]
    expected = ask(open_project(folder, ""), parts).probs[:, 1].max()

    project = open_project(folder, "long_texts: windows")
    runner = make_runner(project.pool.member("large"), project.pool, folder)

    assert ask(project, [text]).probs[0, 1] == pytest.approx(expected, abs=1e-5)
    assert runner.inner.token_counts(np.array([["good film"], [text]])).tolist() == [4, 32 + 32 + 26]  # type: ignore[union-attr]
    assert "3 of 63 rows exceed the 32 tokens that large reads at once" in project.stages.inputs.notes()[0]


def test_a_service_accepts_only_the_windows_that_finish_in_time(folder: Path) -> None:
    plan = open_project(folder, "long_texts: windows").plan()

    def limit(item_s: float) -> int:
        placements = tuple(one.model_copy(update={"full_batch_s": item_s * one.batch_size}) for one in plan.placements)
        return served_token_limits(plan.model_copy(update={"placements": placements}))[0].max_tokens

    # A text has (60 * 8 + 3 * 300) / 63 = 22 tokens on average, and may take a third of 2 s.
    assert limit(item_s=0.001) == plan.pool.token_limits[0].max_tokens
    assert limit(item_s=1 / 30) == pytest.approx(20 * 22, abs=1)
    assert limit(item_s=1) == 300  # the plan covers the 99th percentile
    assert "The service rejects texts above" in next(window_limit_notes(plan))


@pytest.mark.parametrize(
    ("model", "keys", "error"),
    [
        ("{transformers: m}", "long_texts: windows", "must know which class to look for.*threshold: {bad: 0.5}"),
        ("{transformers: m, max_length: 4}", "long_texts: reject", "rejects every row"),
    ],
)
def test_a_choice_that_cannot_work_is_refused(folder: Path, model: str, keys: str, error: str) -> None:
    with pytest.raises(InvalidInput, match=error):
        open_project(folder, keys, model).predictions()


def test_an_encoder_student_reports_truncation(folder: Path) -> None:
    student = folder / "student"
    student.mkdir()
    tokenizer = transformers.AutoTokenizer.from_pretrained(folder / "m")
    save_tokenizer(tokenizer.backend_tokenizer, 10, student)
    np.save(student / TABLE, np.ones((len(tokenizer), 4)))
    np.savez(student / HEAD, weight=np.ones((2, 4)), bias=np.zeros(2), is_normalised=False)

    member = Member(name="student", runner="encoder", weights="student")
    runner = make_runner(
        member, Pool(classes=("good", "bad"), input_shape=(1,), input_dtype="text", members=(member,)), folder
    )
    texts = np.array([[words(8)], [words(9)]])

    assert runner.inner.count_long_texts(texts) == (1, 10)
    runner.load()
    assert runner.ask(texts).truncated == [1]


def test_a_job_reports_truncated_rows_and_gives_rejected_ones_an_error(folder: Path) -> None:
    def score(keys: str) -> tuple[str, Any]:
        open_project(folder, keys)
        bill = coe.score(folder / "rows.csv", folder / "out.csv", project=folder, overwrite=True, max_usd=1)
        return " ".join(bill.notes), pd.read_csv(folder / "out.csv")

    notes, result = score("")
    assert "3 of 63 rows exceed the 32 tokens that large reads, and are truncated" in notes
    assert result["answer"].notna().all()

    _, result = score("long_texts: reject")
    assert result["answer"].isna().tolist() == [False] * 60 + [True] * 3
    assert "must have at most 30 tokens" in result["error"].iloc[-1]


@pytest.mark.parametrize(
    ("keys", "effect", "tiers"),
    [
        ("cascade: [{ask: [small], answer_if: confidence >= 0.9}, large]", "go straight to large", [0, 1, 0]),
        ("cascade: [small]\nmonitoring: null", "write `monitoring: audits`", [0, 0, 0]),
        ("cascade: [small]", "go straight to large", [0, 1, 0]),
    ],
)
def test_a_text_beyond_the_certified_length_goes_to_the_last_tier(folder: Path, keys, effect, tiers) -> None:
    texts = sentences(300)
    pd.DataFrame({"text": [*texts, words(10 * ROOM)]}).to_csv(folder / "rows.csv", index=False)
    (folder / "sure_model.py").write_text("def small(x):\n    return [[0.99, 0.01]] * len(x)\n")

    models = CLASSIFIER.replace("0.5", "0.999999") + ', small: "sure_model:small"'
    timings = "timings: {small: {core: {1: 1 ms}}, large: {core: {1: 10 ms}}}"
    open_project(folder, f"long_texts: windows\n{timings}\n{keys}", models)
    settings = folder / "coe.yaml"
    settings.write_text(settings.read_text().replace("10%", "10% from large"))

    check = coe.open(folder).check()
    length = int(re.search(f"covers texts of up to ([0-9]+) characters.*{effect}", str(check))[1])
    assert max(map(len, texts)) < length <= 2 * max(map(len, texts))

    async def call(_placement, batch):
        return MemberReply(np.array([[0.99, 0.01]] * len(batch), dtype=np.float32), 0.001, node="node")

    async def serve():
        router = ActivePlan(check.plan, ModelAccess(call))
        answers = await router.predict({str(size): np.array(["a" * size]) for size in (length, length + 1, 1)}, 30)
        await router.close()
        return answers

    counted = LONG_TEXTS["large"]
    assert [answer.tier for answer in asyncio.run(serve())] == tiers
    assert LONG_TEXTS["large"] == counted + 1

    project = coe.open(folder)
    project.predict(["a" * (length + 1)])
    assert [*project._local_cascade._runners] == [("small", "large")[tiers[1]]]
