"""The sample of inputs with the reference model's answers, and its files."""

from __future__ import annotations

import random
from contextlib import suppress
from pathlib import Path

import numpy as np
import orjson
import pytest

from coe.errors import InvalidInput, NewerVersion
from coe.ledger.answered_sample import SETTLING_S, AnsweredSampler
from coe.ledger.input_sample import Reservoir, as_array, merge_reservoirs, read_sample_files
from coe.types import LedgerLimits
from tests.ledger.test_input_sample import POOL, new_sampler, offer
from tests.support import report_case

PLAN = report_case.plan().model_copy(update={"pool": POOL})
LIMITS = LedgerLimits(input_rows=100, input_hours=2.0, history_rows=1000)


def answered_sampler(folder: Path, limits: LedgerLimits = LIMITS) -> AnsweredSampler:
    return AnsweredSampler(folder, PLAN, limits, 0.0, random.Random(0), is_answering=True)


def item(number: float, size: int = 1) -> np.ndarray:
    return np.full(size, number, np.float32)


def outputs(number: float) -> tuple[int, np.ndarray]:
    return int(number) % 3, np.array([number, 1, 2], np.float32)


def serve(sampler: AnsweredSampler, count: int, size: int = 1) -> None:
    """Offer queries of which every fourth escalates."""
    for number in range(count):
        sampler.offer({f"q{number}": item(number, size)}, 1.0)
        if number % 4 == 0:
            sampler.offer_answered(f"q{number}", item(number, size), 1.0, *outputs(number))


def stored(folder: Path) -> list[Reservoir]:
    """Return the reservoirs, the uniform ones first."""
    reservoirs = [Reservoir.from_bytes(content, name) for name, content in read_sample_files(folder, 2.0).items()]
    return sorted(reservoirs, key=lambda reservoir: (not reservoir.is_uniform, reservoir.start_s))


def test_each_row_has_its_own_answer_and_escalated_rows_stay_out_of_the_uniform_sample(tmp_path: Path) -> None:
    sampler = answered_sampler(tmp_path)
    serve(sampler, 4000)
    for waiting in sampler.unanswered(10, 60.0):
        sampler.store(waiting, *outputs(waiting[0]))
    sampler.close(2.0)

    uniform, paid = stored(tmp_path)
    for reservoir in (uniform, paid):
        for content, (answer, probs) in reservoir.answers.by_input.items():
            expected = outputs(np.frombuffer(content, np.float32)[0])
            assert (answer, probs) == (expected[0], expected[1].tobytes())

    numbers = as_array(uniform.rows, (1,))[:, 0]
    assert len(uniform.answers.by_input) == (numbers % 4 == 0).sum() + 10
    assert len(paid.answers.by_input) == 100
    assert (uniform.threshold, paid.threshold) == pytest.approx((100 / 4000, 100 / 1000), rel=0.3)
    assert set(merge_reservoirs([uniform, paid], 2.0).rows) == set(uniform.rows)


def test_inputs_wait_once_and_in_the_order_in_which_they_will_stay(tmp_path: Path) -> None:
    sampler = answered_sampler(tmp_path)
    for number in range(3000):
        sampler.offer({f"q{number}": item(number % 150)}, 1.0)
    assert not sampler.unanswered(1000, 2.0), "they may yet escalate"
    waiting = [each.tobytes() for each in sampler.unanswered(1000, 60.0)]
    sampler.close(2.0)

    by_key = sorted(stored(tmp_path)[0].rows, reverse=True)
    assert waiting == list(dict.fromkeys(row.content for row in by_key))


def test_the_file_says_when_its_router_has_stopped_answering(tmp_path: Path) -> None:
    sampler = answered_sampler(tmp_path)
    serve(sampler, 10)

    def state_at(now_s: float) -> tuple[bool, float]:
        sampler.maintain(now_s, None)
        sampler._uniform._write.result()
        answers = stored(tmp_path)[0].answers
        return answers.is_answering, answers.saved_s

    assert state_at(6.0) == (True, 6.0)
    assert state_at(6.0 + SETTLING_S) == (True, 6.0 + SETTLING_S)
    assert state_at(3600.0) == (False, 3600.0), "the period has ended"


def test_both_reservoirs_together_stay_within_the_space(tmp_path: Path) -> None:
    sampler = answered_sampler(tmp_path, LIMITS.model_copy(update={"input_mib": 1}))
    serve(sampler, 1000, size=2000)
    sampler.close(2.0)

    assert 2**18 < sum(path.stat().st_size for path in tmp_path.iterdir()) < 2**19


def test_a_sample_without_answers_keeps_the_format_of_earlier_releases(tmp_path: Path) -> None:
    sampler = new_sampler(tmp_path)
    offer(sampler, range(10), 1.0)
    sampler.close(2.0)

    (content,) = read_sample_files(tmp_path, 2.0).values()
    header = orjson.loads(content.partition(b"\n")[0])
    assert (header["version"], "answers" in header) == (1, False)
    assert Reservoir.from_bytes(content, "old").answers is None


def test_damaged_and_newer_files_are_refused(tmp_path: Path) -> None:
    sampler = answered_sampler(tmp_path)
    serve(sampler, 8)
    sampler.close(2.0)
    content = stored(tmp_path)[0].to_bytes()

    with pytest.raises(NewerVersion):
        Reservoir.from_bytes(content.replace(b'"version":2', b'"version":3'), "sample")
    for size in range(len(content)):
        with pytest.raises(InvalidInput, match="damaged"):
            Reservoir.from_bytes(content[:size], "sample")

    rng = random.Random(0)
    for _ in range(2000):
        changed = bytearray(content)
        changed[rng.randrange(len(content))] = rng.choice(b'019"[],-.nul')
        with suppress(InvalidInput):
            Reservoir.from_bytes(bytes(changed), "sample")
