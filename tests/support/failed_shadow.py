"""A failed verdict of labels, for tests that need no service."""

from __future__ import annotations

import time
from collections import deque

import coe
from coe.ledger.report.findings.late_shadow import ShadowTest
from coe.ledger.report.findings.shadowed_queries import ShadowedQueries
from coe.project.verdicts import store_verdict
from coe.types.records import Answer, Audit


def store_failure(project: coe.Project) -> None:
    """Store the verdict on a project's cascade after it has got 200 shadowed queries wrong."""
    now_s = time.time()
    answers = [Answer(f"q{number}", now_s, now_s, 1, 0, 1.0, False) for number in range(200)]
    audits = [Audit(answer.query_id, 0, 1, 0, now_s, now_s, "differs") for answer in answers]

    queries = ShadowedQueries({answer.query_id: 0 for answer in answers})
    deque(queries.counted([*answers, *audits]), maxlen=0)

    plan = project.plan()
    store_verdict(project.cache, plan, ShadowTest(plan, 0.05).accuracy(queries))
