"""The difference in a self-check from which a replica does not start."""

import numpy as np
import pytest

from coe.members.base import BatchReply
from coe.members.checks.self_check import CheckSample, FailedSelfCheck, run_self_check, sample_file
from coe.types import Member

MEMBER = Member(name="small", runner="callable", model="models:small")


def self_check(folder, certified, served, member=MEMBER):
    """Check a model of two classes, given the probabilities of the first class in each row."""
    certified, served = (np.column_stack([first, 1 - np.array(first)]) for first in (certified, served))
    rows = np.arange(len(certified), dtype=np.float32)[:, None]

    path = folder / sample_file(MEMBER.name)
    path.parent.mkdir(exist_ok=True)
    path.write_text(CheckSample(None, rows, certified, certified.argmax(axis=1)).to_json())
    return run_self_check(member, lambda batch: BatchReply(served[batch[:, 0].astype(int)]), folder, on_gpu=False)


def test_a_borderline_answer_is_an_alert_and_a_confident_one_is_fatal(tmp_path):
    assert "1 of 2 sample rows" in self_check(tmp_path, [0.99, 0.53], [0.99, 0.47])

    with pytest.raises(FailedSelfCheck, match="1 of 2 sample rows"):
        self_check(tmp_path, [0.99, 0.53], [0.01, 0.53])


def test_a_model_without_probabilities_may_change_a_few_answers(tmp_path):
    assert "1 of 20 sample rows" in self_check(tmp_path, [1.0] * 20, [1.0] * 19 + [0.0])

    with pytest.raises(FailedSelfCheck, match="5 of 20 sample rows"):
        self_check(tmp_path, [1.0] * 20, [1.0] * 15 + [0.0] * 5)


def test_a_model_that_contradicts_its_log_is_not_told_to_skip_the_check(tmp_path):
    logged = MEMBER.model_copy(update={"logged": "answers"})

    with pytest.raises(FailedSelfCheck, match="remove `answers`") as failure:
        self_check(tmp_path, [1.0] * 32, [0.0] * 32, member=logged)

    assert "self_check" not in str(failure.value)
