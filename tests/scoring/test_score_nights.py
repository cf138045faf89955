"""Jobs on later nights pay only for new rows, reuse students, and certify them on a fresh sample."""

from __future__ import annotations

import json
import shutil
import stat
from pathlib import Path

import numpy as np
import pytest
from pyarrow import parquet

import coe
from coe.io.llm.base_url import OpenAIAddress
from tests.scoring.hosted_case import (
    OPTIONS,
    REPEATS,
    assert_right_and_paid_once,
    score,
    texts,
    write_project,
    write_table,
)

pytestmark = pytest.mark.slow

STORED = Path(__file__).parents[1] / "stored/0.4.0/unfinished-job"
SMALL_MODEL = """
import numpy as np

def small(texts):
    up = np.array([float(str(text).split()[-1]) for text in np.ravel(texts)])
    return np.stack([1 - up, up], axis=1)
"""


def reviews(count, seed, words=("good", "poor")):
    rng = np.random.default_rng(seed)
    return [f"r{seed}x{row} w{rng.integers(50)} is {rng.choice(words)}" for row in range(count)]


def night(provider, rows, **options):
    """Score a table, and return the bill, the texts that were paid for, and the progress messages."""
    write_table(rows)
    before = provider.answered.copy()
    messages = []
    bill = score(overwrite=True, progress=lambda step, *_: messages.append(step), **options)
    return bill, {text for _, text in provider.answered - before}, " ".join(messages)


def differing_share(provider, rows):
    answers = parquet.read_table("scored.parquet")["answer"].to_pylist()
    return np.mean([answer != provider.reply("big", row) for answer, row in zip(answers, rows, strict=True)])


@pytest.mark.parametrize("options", [{}, {"deadline": "24h"}])
def test_duplicates_are_paid_once(provider, options):
    rows = texts(300) * 3
    bill, _, _ = night(provider, rows, **options)

    assert len(provider.answered) == 300
    assert_right_and_paid_once(provider, bill, 900)


def test_a_reordered_table_with_new_rows_pays_only_for_those(provider):
    score(deadline="24h")
    rows = texts(650)[::-1]

    bill, paid, _ = night(provider, rows)

    assert paid == set(rows[:50])
    assert bill.job.reused_rows == 600
    assert differing_share(provider, rows) == 0
    assert stat.S_IMODE(Path(".coe/jobs/answers.sqlite").stat().st_mode) == 0o600
    assert not list(Path(".coe/jobs/outputs").glob("*/*.sqlite"))


@pytest.mark.parametrize(
    ("setting", "is_reused"),
    [("timeout_s: 30", True), ("temperature: 0.5", False), ("system: Be brief.", False), ("set: {seed: 1}", False)],
)
def test_only_settings_that_change_the_answer_are_paid_again(provider, setting, is_reused):
    rows = texts(30)
    night(provider, rows)
    Path("coe.yaml").write_text(Path("coe.yaml").read_text().replace("    openai:", f"    {setting}\n    openai:"))

    assert night(provider, rows)[1] == (set() if is_reused else set(rows))


def test_classes_in_another_order_do_not_mix_up_the_cached_answers(provider):
    rows = texts(30)
    night(provider, rows)
    night(provider, rows, classes=("up", "down"))

    assert differing_share(provider, rows) == 0


def test_students_are_kept_until_they_stop_paying(provider):
    write_project(provider.address, [], "big", students=["ngrams"])
    rows = reviews(2000, 0)
    _, first_paid, messages = night(provider, rows)
    assert "training" in messages

    rows += reviews(100, 1)
    bill, paid, messages = night(provider, rows)
    assert "training" not in messages
    assert bill.job.certificate.sampled <= len(paid) < 0.25 * len(first_paid)
    assert provider.answered.total() <= len(provider.answered) + REPEATS
    assert differing_share(provider, rows) <= 0.05

    bill, paid, messages = night(provider, reviews(600, 2))
    assert bill.job.certificate is not None, "a partition that is too small to train on"
    assert len(paid) < 300

    bill, paid, messages = night(provider, reviews(1500, 3))
    assert (bill.job.reuses, "training" in messages) == ("students", False)

    provider.reply = lambda _, text: "up" if "splendid" in text else "down"
    rows = reviews(1500, 4, ("splendid", "dreadful"))
    bill, paid, messages = night(provider, rows)
    assert "is replaced" in messages
    assert "training" in messages
    assert bill.job.answered[0] > 700
    assert differing_share(provider, rows) <= 0.05
    assert not Path("coe-students").exists()


def add_small_model():
    Path("small_model.py").write_text(SMALL_MODEL)
    text = Path("coe.yaml").read_text()
    Path("coe.yaml").write_text(text.replace("models:\n", "models:\n  small: 'small_model:small'\n"))


def scored_reviews(count, seed, *, is_flipped=False):
    """Reviews that end with the small model's probability of "up", which is calibrated unless it is flipped."""
    rng = np.random.default_rng(seed)
    up = rng.beta(0.2, 0.2, count)
    is_good = (rng.random(count) < up) != is_flipped
    return [f"r{seed}x{row} {'good' if is_good[row] else 'poor'} {up[row]:.4f}" for row in range(count)]


def test_known_answers_do_not_vouch_for_new_rows_on_which_the_kept_tier_fails(provider):
    add_small_model()
    rows = scored_reviews(2000, 0)
    first, first_paid, _ = night(provider, rows)
    assert first.job.answered[0] > 1000

    rows += scored_reviews(300, 1, is_flipped=True)
    with pytest.raises(coe.GateExceeded, match="for the rows that reach it"):
        night(provider, rows)
    sample = {text for _, text in provider.answered} - first_paid
    assert 0 < len(sample) < 500

    bill, _, _ = night(provider, rows)
    assert differing_share(provider, rows) <= 0.05
    assert bill.job.reuses == "tier"
    assert provider.answered.total() <= len(provider.answered) + REPEATS


def test_a_kept_tier_that_fails_on_the_certification_sample_is_not_used_again(provider):
    add_small_model()
    rows = scored_reviews(2000, 0)
    night(provider, rows)

    # The scores look as before, so only the reference model's answers can show the change.
    rows += scored_reviews(1000, 1, is_flipped=True)
    stale, _, _ = night(provider, rows, max_usd=10)
    assert stale.job.reuses == "tier"
    assert differing_share(provider, rows) <= 0.05

    bill, _, _ = night(provider, rows, max_usd=10)
    assert bill.job.reuses == "nothing"
    assert differing_share(provider, rows) <= 0.05


def test_each_night_draws_another_sample_and_a_resumed_job_the_same(provider):
    add_small_model()
    rows = scored_reviews(2000, 0)
    night(provider, rows, max_usd=1)

    second, second_paid, _ = night(provider, rows, max_usd=1)
    assert len(second_paid) >= second.job.certificate.sampled

    paid_before = len(provider.answered)
    provider.down_after = provider.direct.total() + 10
    with pytest.raises(coe.Unavailable):
        night(provider, rows, max_usd=1)
    provider.down_after = None
    third, _, _ = night(provider, rows, max_usd=1)

    assert third.job.reused_rows == second.job.reused_rows + len(second_paid) == third.job.settled_rows
    assert (
        sum(line.rows for line in third.lines if line.model == "big" and not line.tier) == third.job.certificate.sampled
    )
    assert len(provider.answered) - paid_before + third.job.reused_rows == third.job.answered[1]


def test_the_projects_cascade_pays_only_for_new_rows_that_escalate(provider):
    settings = {
        "data": {"file": "data.csv", "text": "text", "classes": ["down", "up"]},
        "promise": {"differs": "10% from big", "p99": "20 s", "load": "1/s"},
        "cascade": [{"ask": "small", "answer_if": "confidence >= 0.9"}, "big"],
        "timings": {"small": {"core": {1: "0.1 ms", 64: "1 ms"}}},
        "machines": ["aws/c7i.large"],
    }
    write_project(provider.address, [], "big", **settings)
    add_small_model()
    Path("data.csv").write_text("\n".join(["text", *scored_reviews(500, 9)]))
    certified = {"differs": None, "classes": (), "certified": True}
    rows = scored_reviews(1000, 0)
    night(provider, rows, **certified)

    new_rows = scored_reviews(100, 1)
    bill, paid, _ = night(provider, rows + new_rows, **certified, max_usd=1)

    assert paid == {row for row in new_rows if 0.1 < float(row.split()[-1]) < 0.9}
    assert bill.estimate.passes[-1].rows == len(paid)


def test_answers_that_were_paid_for_before_extract_had_a_default_are_not_bought_again(provider, monkeypatch):
    write_project(provider.address, [], "big", students=False, machines={"here": 0})
    rows = scored_reviews(300, 0)

    with monkeypatch.context() as patch:
        patch.setattr("coe.members.shorthand._REPLY_KEYS", frozenset({"prompt"}))  # no entry gets the default
        assert night(provider, rows)[1] == set(rows)

    assert night(provider, [*rows, "a new review is good"])[1] == {"a new review is good"}


def test_a_job_that_release_0_4_0_left_unfinished_keeps_its_answers_and_its_batch(provider, monkeypatch):
    shutil.copytree(STORED / "dot-coe", ".coe")
    for name in ("coe.yaml", "reviews.csv"):
        shutil.copy(STORED / name, name)
    address = OpenAIAddress(f"http://{provider.address}/v1")
    monkeypatch.setattr("coe.members.runners.openai_runner.OpenAIAddress", lambda _: address)

    left = json.loads((STORED / "provider.json").read_text())
    provider.batches = left["batches"]
    provider.files = {name: text.encode() for name, text in left["files"].items()}
    provider._ids = len(provider.files)

    bill = coe.score("reviews.csv", "scored.parquet", **OPTIONS)

    assert bill.job.id == next(STORED.glob("dot-coe/jobs/*.json")).stem
    assert len(provider.answered) == 260 - left["answered"]
    assert bill.usd == pytest.approx(left["usd"] + provider.usd, rel=0.03)
    assert parquet.read_table("scored.parquet")["answer"].to_pylist() == ["up" if n % 3 else "down" for n in range(260)]

    with open("reviews.csv", "a") as file:
        file.write("260,a new review is good\n")
    coe.score("reviews.csv", "scored.parquet", **OPTIONS, overwrite=True)
    assert len(provider.answered) == 261 - left["answered"] >= provider.answered.total() - REPEATS
