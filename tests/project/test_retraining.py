"""Rounds of `coe sample --recertify` in a project that keeps a history, with its real router in virtual time."""

from __future__ import annotations

import random
import re
import shutil
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import orjson
import pytest

import coe
from coe.cascade.rounds import OWN_ROWS_S
from coe.deploy.retraining.incumbent import Incumbent
from coe.errors import InvalidInput
from coe.ledger import LedgerReader
from coe.ledger.input_sample import InputSampler
from coe.project.answered_rows import read_answered_rows
from coe.project.rounds import read_rounds
from coe.project.stages.timings import TIMED_REQUESTS
from coe.types.records import Audit
from tests.gateway.provider_case import Provider, running
from tests.journeys.commands import attempt, run
from tests.journeys.measurements import fixed_measurements
from tests.project import test_data_stays_home as privacy
from tests.project.retraining_case import Service, reference_scores, serve, take_asked, texts, write_project

pytestmark = pytest.mark.slow

SMALL = {"input_rows": 500}
HISTORY = ".coe/recent/history/rows.npz"


@pytest.fixture(autouse=True, scope="module")
def _without_measuring() -> Iterator[None]:
    with fixed_measurements():
        yield


@pytest.fixture(scope="module")
def first_round(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Service, str]:
    """A project with a log, its first service, and the output of its first round."""
    folder = tmp_path_factory.mktemp("words")
    write_project(folder, is_logged=True, ledger=SMALL)
    service = serve(folder, texts(1000, seed=1), age_s=9000)

    take_asked(folder)
    return folder, service, run(folder, "sample", "--recertify").text


@pytest.fixture
def retrained(first_round: tuple[Path, Service, str], tmp_path: Path) -> Path:
    return shutil.copytree(first_round[0], tmp_path / "words")


def edit_settings(folder: Path, old: str, new: str) -> None:
    text = (folder / "coe.yaml").read_text()
    assert old in text
    (folder / "coe.yaml").write_text(text.replace(old, new))


def failed_rounds(folder: Path) -> int:
    return read_rounds(coe.open(folder).cache).failed_rounds


def test_a_round_trains_on_the_history_and_certifies_on_later_queries(first_round: tuple[Path, Service, str]) -> None:
    folder, service, text = first_round
    project = coe.open(folder)
    stored = project.stages.students.round
    plan = project.plan()

    assert text.startswith("Replacing the running cascade. The new one is certified and cheaper")
    assert plan.stats.calls["large"] < service.plan.stats.calls["large"]
    assert plan.cascade.certificate.items == 350
    assert plan.pool.member("large") == service.plan.pool.member("large"), "the same model is served"

    assert (stored.training.at_s == OWN_ROWS_S).sum() == 700 < len(stored.training)
    assert stored.training.at_s.max() < stored.held_out.at_s[150]
    assert coe.read(folder / "coe-students/ngrams/student.json").rows == len(stored.training)
    assert stored.held_out.chances == pytest.approx(0.5, abs=0.06)
    assert (project.data.y == reference_scores(folder, project.data.x[:, 0]).argmax(axis=1)).all()


def test_a_round_checks_the_reference_model_although_no_earlier_plan_is_valid(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_project(tmp_path, ledger=SMALL)
    serve(tmp_path, texts(500, seed=1), age_s=9000)
    settings = (tmp_path / "coe.yaml").read_text()

    monkeypatch.setattr(Incumbent, "valid_plan", lambda _: None)  # as after a drift alert
    code = (tmp_path / "word_model.py").read_text()
    (tmp_path / "word_model.py").write_text(code.replace("(weights) + 0.5", "(weights) - np.mean(weights)"))

    assert "must answer a row alike" in " ".join(attempt(tmp_path, "sample", "--recertify").stderr.split())
    assert (tmp_path / "coe.yaml").read_text() == settings


def test_no_answer_is_paid_for_twice(first_round: tuple[Path, Service, str]) -> None:
    folder, service, _ = first_round
    audited = sum(isinstance(record, Audit) for record in LedgerReader(folder / ".coe/ledger"))

    # An audit is drawn whether or not its query is in the sample.
    assert sum(count - 1 for count in Counter(service.reference_calls).values()) <= audited
    assert take_asked(folder) == []

    history, _ = read_answered_rows(folder / HISTORY)
    assert len(set(service.reference_calls) - set(history.x[:, 0])) < 0.2 * len(service.reference_calls)
    assert (folder / HISTORY).stat().st_mode & 0o077 == 0


def test_a_dearer_cascade_changes_nothing_but_spends_its_share_of_the_budget(retrained: Path) -> None:
    def results() -> dict[str, bytes]:
        paths = [retrained / "coe.yaml", retrained / ".coe/looks.yaml", *retrained.glob("coe-students/*/*")]
        return {str(path): path.read_bytes() for path in paths}

    edit_settings(retrained, "history_rows: 20000", "history_rows: 150")
    serve(retrained, texts(500, seed=2), age_s=6000)
    run(retrained, "check")
    before, plan = results(), coe.open(retrained).plan()

    assert (
        "Keeping the running cascade. The new one is certified and not cheaper"
        in run(retrained, "sample", "--recertify").text
    )
    assert results() == before
    assert coe.open(retrained).plan() == plan
    assert len(read_answered_rows(retrained / HISTORY)[0]) == 150

    assert "no new queries" in run(retrained, "sample", "--recertify").text
    assert failed_rounds(retrained) == 1

    # Without audits, only the sample shows that the student does not know the new words.
    edit_settings(retrained, "service:", "service:\n  audits: null")
    shifted = [row + f" {number}" * 5 for number, row in enumerate(texts(500, seed=3))]
    serve(retrained, shifted, age_s=3000)

    assert "It no longer meets the guarantee" in run(retrained, "sample", "--recertify").text
    assert len(coe.open(retrained).plan().cascade.certificate.looks.questions) == 2
    assert failed_rounds(retrained) == 0


def test_a_round_waits_until_the_service_has_answered_the_whole_sample(retrained: Path) -> None:
    sent = texts(500, seed=2)
    service = Service(retrained, age_s=800)
    service.fails_on = sent[7]

    service.send(sent[:5] + sent[10:60])
    service.idle(11)
    service.save()
    assert "The sample has 55 new queries, and a round needs about" in run(retrained, "sample", "--recertify").text

    answers = service.send(sent[60:])
    service.idle(11)
    service.save()
    assert "large has yet to answer" in run(retrained, "sample", "--recertify").text
    assert max(answer.done_s - answer.arrival_s for answer in answers) < 5
    assert (failed_rounds(retrained), take_asked(retrained)) == (0, [])

    service.router._inputs.offer({"unreadable": np.array([sent[7]], dtype=object)}, service.now_s())
    service.finish_sample()
    service.stop()
    assert "The round used a random sample of 496 live queries" in run(retrained, "sample", "--recertify").text
    assert take_asked(retrained) == []


@pytest.mark.long
def test_idle_answers_take_nothing_from_the_audits(retrained: Path) -> None:
    def audit_outcomes() -> Counter[str]:
        shutil.rmtree(retrained / ".coe/ledger")
        service = Service(retrained, age_s=800)
        service.send(texts(1000, seed=2))
        service.idle(5)
        service.stop()
        records = LedgerReader(retrained / ".coe/ledger")
        return Counter(record.outcome for record in records if isinstance(record, Audit))

    edit_settings(retrained, "service:", "service:\n  audits: {share: 0.05, usd_per_hour: 0.02}")
    with_history = audit_outcomes()
    edit_settings(retrained, "history_rows: 20000", "history_rows: 0")
    without = audit_outcomes()

    assert without["unpaid"] > 0
    assert with_history["same"] >= without["same"] - 1 > 3


def test_old_queries_expire(retrained: Path) -> None:
    edit_settings(retrained, "history_rows: 20000", "history_rows: 20000\n    history_days: 0.01")
    exported = retrained / run(retrained, "sample").stdout.strip()

    assert list(orjson.loads(exported.read_text().splitlines()[0])) == ["item", "text"]
    assert set(read_answered_rows(retrained / HISTORY)[0].at_s) == {OWN_ROWS_S}


def test_answers_of_another_version_of_the_model_certify_nothing(retrained: Path) -> None:
    model = retrained / "word_model.py"
    model.write_text(model.read_text().replace("+ 0.5", "+ 50.5"))

    assert "has answers for another version of large" in attempt(retrained, "check").error


def test_a_damaged_history_is_refused_or_read_whole(retrained: Path, tmp_path: Path) -> None:
    rows, _ = read_answered_rows(retrained / HISTORY)
    content = (retrained / HISTORY).read_bytes()
    rng = random.Random(0)

    for _ in range(200):
        position = rng.choice([rng.randrange(200), len(content) - 1 - rng.randrange(900)])
        (tmp_path / "rows.npz").write_bytes(content[:position] + rng.randbytes(1) + content[position + 1 :])
        try:
            assert read_answered_rows(tmp_path / "rows.npz")[0].x.tolist() == rows.x.tolist()
        except InvalidInput:
            continue


@pytest.mark.long
def test_a_hosted_reference_is_asked_only_with_consent_and_only_for_missing_answers(tmp_path: Path) -> None:
    write_project(tmp_path)
    sent = texts(400, seed=1)
    classes = dict(zip(rows := texts(700, seed=0) + sent, reference_scores(tmp_path, rows).argmax(axis=1), strict=True))

    def text_in(messages: list) -> str:
        return " ".join(re.findall(r"\bw[a-j]{5}\b", messages[-1]["content"]))

    def reply(messages: list) -> dict:
        return {"role": "assistant", "content": ("bad", "good")[classes.get(text_in(messages), 0)]}

    provider = Provider(answers={"gpt-4o": reply})
    with running(provider) as url:
        hosted = {"large": {"openai": "gpt-4o", "at": f"{url}/v1", "max_tokens": 5}}
        timings = {"student-ngrams": {"core": {1: "1 ms", 64: "2 ms"}}}
        write_project(
            tmp_path,
            ledger=SMALL,
            models=hosted,
            timings=timings,
            service={"audits": None, "ledger": {"input_rows": 400, "history_rows": 9000}},
        )

        service = Service(tmp_path, age_s=800)
        answers = service.send(sent)
        service.finish_sample()
        service.stop()
        early = {text for text, answer in zip(sent, answers, strict=True) if answer.tier == 0}
        assert early
        assert early.isdisjoint(service.reference_calls)

        provider.seen.clear()
        assert "coe sample --recertify --yes" in attempt(tmp_path, "sample", "--recertify").error
        assert not provider.models()

        assert "Replacing the running cascade" in run(tmp_path, "sample", "--recertify", "--yes").text

    asked = [text_in(request.json["messages"]) for request in provider.seen if request.path.endswith("completions")]
    assert Counter(asked[: len(early)]) == Counter(early)
    assert len(asked) <= len(early) + TIMED_REQUESTS, "further requests only time the model"
    assert (coe.open(tmp_path).predictions().tokens[:, -1] == [10, 5]).all()


@pytest.mark.parametrize("kind", ["records", pytest.param("images", marks=pytest.mark.long)])
def test_a_round_after_drift_reads_old_samples_and_deploys_no_query(tmp_path, monkeypatch, kind) -> None:
    folder = tmp_path / "shop"
    privacy.write_project(folder, kind, ledger={"input_rows": 1000, "history_rows": 1000})
    project = coe.open(folder)
    columns = project.pool.columns

    now_s = time.time()
    sampler = InputSampler(folder / ".coe/ledger", project.pool, project.file.service.ledger, now_s, random.Random(0))
    sampler.maintain(now_s, drift_since_s=now_s - 1)
    for number in range(200, 350):
        row = privacy.make_row(kind, number, privacy.LIVE)
        item = privacy.photo(number, privacy.LIVE) if kind == "images" else orjson.dumps(row)
        sampler.offer({f"q{number}": np.array([item], dtype=object)}, now_s + number / 1000)
    sampler.close(now_s)

    assert "It no longer meets the guarantee" in run(folder, "sample", "--recertify").text
    assert coe.open(folder).pool.columns == columns
    assert privacy.LIVE in privacy.marks_in((folder / HISTORY).read_bytes())

    privacy.publish_everything(folder, tmp_path / "outside", monkeypatch)
    assert privacy.marked_files(tmp_path / "outside") == {}


@pytest.mark.parametrize(
    ("keys", "cause"),
    [
        ({"service": {"ledger": {"history_rows": 1000}}}, "add `input_rows: 10000`"),
        ({"promise": {"accuracy": "within 1% of large", "p99": "1 s", "load": "1/s"}}, "only to promise.differs"),
    ],
)
def test_a_history_that_no_round_could_use_is_refused(tmp_path: Path, keys: dict, cause: str) -> None:
    with pytest.raises(InvalidInput, match=cause):
        write_project(tmp_path, **keys)
