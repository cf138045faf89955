"""What a service finds of each class, worked out by hand: by labels, by audits, and unknown."""

from __future__ import annotations

from coe.ledger.report.summarise import summarise
from coe.ledger.report.types import Report
from coe.ledger.report.views.sections import sections
from coe.ledger.report.views.text import in_text
from coe.types.records import Audit, Auditing
from tests.support import report_case as case


def found(report: Report) -> dict[str, tuple[int, int, int | None]]:
    return {each.name: (each.queries, each.found, each.by_reference) for each in report.classes}


def test_labels_tell_it_and_the_price_of_mistakes() -> None:
    prices = {"class-2": {"class-1": 50.0}, "class-0": {"class-2": 7.0}}
    plan = case.plan()
    plan = plan.model_copy(
        update={
            "workload": plan.workload.model_copy(update={"mistake_usd": prices}),
            "stats": plan.stats.model_copy(update={"mistakes_usd": 2.0}),
        }
    )
    report = summarise(plan, case.records(), bench=case.bench(), table=case.table())
    # item 9 is of class 0, and answered as 1 where large is right; item 8 is of class 2, and both call it 1
    assert found(report) == {"class-0": (4, 3, 4), "class-1": (3, 3, 3), "class-2": (3, 2, 2)}
    (mistakes,) = [c for c in report.comparisons if c.name.startswith("mistakes")]
    assert (mistakes.predicted, mistakes.metered) == (2.0, 50.0 / 10)


def test_without_labels_audits_tell_it_by_the_last_tier() -> None:
    at_s = case.START_S + 1
    audited = [(0, 0), (0, 0), (1, 0), (1, 1), (2, 2)]  # the cascade's answer, and the last tier's
    records = [
        *case.records(),
        Auditing(case.START_S, 0.5, 1.0, 0.05, 0.05),
        *(
            Audit(f"q{n}", 0, ours, last, at_s, at_s + 0.1, "same" if ours == last else "differs")
            for n, (ours, last) in enumerate(audited)
        ),
        Audit("q9", 0, 2, -1, at_s, at_s + 0.1, "failed"),
    ]
    report = summarise(case.plan(), records)
    assert found(report) == {"class-0": (3, 2, 3), "class-1": (1, 1, 1), "class-2": (1, 1, 1)}
    assert "the answer of large is used as the true class" in " ".join(in_text([], sections(report)).split())


def test_what_nobody_knows_is_called_unknown() -> None:
    report = summarise(case.plan(), case.records())
    assert report.classes == ()
    assert "Unknown: these queries have no labels, and none were audited" in in_text([], sections(report))
