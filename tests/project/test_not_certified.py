"""The message for an explicit cascade that fails its test agrees with itself, and its limit passes the next test."""

import re
from functools import partial

import pytest

from coe.cascade.certify import certify_all
from coe.cascade.user_defined import WrittenCascade, WrittenTier
from coe.cost.calls import constant
from coe.project.stages.not_certified import explain_failure
from coe.types import Tier
from coe.utils.bisection import bisect
from tests.support import factories


@pytest.mark.slow
@pytest.mark.parametrize("is_label_free", [False, True])
@pytest.mark.parametrize("rows", [600, 3000])
def test_the_proposed_limit_passes_and_is_not_below_the_printed_bound(rows, is_label_free):
    table = factories.table(n=rows)
    small, *_, large = table.members
    workload = factories.workload(reference=large, max_accuracy_loss=0.001, is_label_free=is_label_free)
    costs = constant(dict.fromkeys(table.members, 1.0), "usd", "a test")
    written = WrittenCascade([WrittenTier((Tier(members=(small,)),))], table, costs, workload)
    front = written.front(workload.max_accuracy_loss)
    (reference,) = certify_all(front, table)
    looks = reference.certificate.looks

    message = explain_failure(
        front,
        reference,
        table.split("certification"),
        find_limit=partial(written.certifiable_loss, looks),
        is_label_free=is_label_free,
    )

    bound = float(re.search(r"at most ([\d.]+)", message)[1])
    limit = float(re.search(r"Write `\D+([\d.]+)%", message)[1])
    assert limit >= bound
    assert certify_all(written.front(limit / 100), table, looks)[0].members == (small,)


@pytest.mark.slow
def test_a_class_that_barely_fails_is_named():
    table = factories.table(n=1200)
    costs = constant(dict.fromkeys(table.members, 1.0), "usd", "a test")
    tiers = [WrittenTier((Tier(members=("small",), rule="score", threshold=0.5),), is_open=True)]
    tiers.append(WrittenTier((Tier(members=("large",)),)))

    def attempt(recall_loss):
        workload = factories.workload(reference="large", max_accuracy_loss=0.2, max_class_loss={"class-0": recall_loss})
        front = WrittenCascade(tiers, table, costs, workload).front(0.2)
        return front, certify_all(front, table)

    limit = bisect(lambda recall_loss: len(attempt(recall_loss)[1]) > 1, 0.01, 0.3, max_steps=8).low
    front, (reference,) = attempt(limit)
    sample = table.split("certification")

    message = explain_failure(front, reference, sample, find_limit=lambda _: None, is_label_free=False)
    assert "recall of class 'class-0'" in message
