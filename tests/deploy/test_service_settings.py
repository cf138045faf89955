"""Audits, limits of the ledger and tracing on their way into `serve.yaml`: strict, and with an alarm that fits the cascade."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest
from scipy.stats import beta

from coe.cascade.audit_forecast import disagreement_bound
from coe.cascade.evaluate import route
from coe.deploy.build import serve_config
from coe.errors import InvalidInput
from coe.io.storage import files
from coe.router.audits import with_alert_threshold
from coe.serving.app import CascadeArgs
from coe.types import Audits, LedgerLimits, Tracing
from tests.support import factories
from tests.support.plan_case import planned

TABLE = factories.table(n=400)
PLAN = planned(factories.cascade(rule="vote", quorum=2), table=TABLE)
AUDITS = "kind: audits\nversion: 1\nshare: 0.01\nusd_per_hour: 0.5\n"
LIMITS = "kind: ledger_limits\nversion: 1\nmax_part_mib: 64\nkeep_days: 30\n"
TRACING = "kind: tracing\nversion: 1\nendpoint: http://collector:4318/v1/traces\nsample: 0.01\n"


def test_what_is_given_is_served() -> None:
    audits = Audits(share=0.01, usd_per_hour=0.5, alarm_above=0.03, tighten=True)
    limits, tracing = LedgerLimits(max_part_mib=64, keep_days=30.0), Tracing(endpoint="http://c:4318/v1/traces")
    config = serve_config(PLAN, ledger_dir="ledger", audits=audits, ledger=limits, tracing=tracing)
    args = CascadeArgs.model_validate(config["applications"][0]["args"])
    assert (args.audits, args.ledger, args.tracing) == (audits, limits, tracing)
    args = CascadeArgs.model_validate(serve_config(PLAN, ledger_dir="ledger")["applications"][0]["args"])
    assert (args.audits, args.ledger, args.tracing) == (None, LedgerLimits(), None)


def test_the_alarm_is_taken_from_the_predictions() -> None:
    sample = TABLE.split("certification")
    routing = route(PLAN.cascade, sample)
    large = sample.answers[:, sample.members.index("large")]
    differing = int(((routing.answer != large) & (routing.tier == 0)).sum())
    assert 0 < differing < 50
    quiet = Audits(share=0.01, usd_per_hour=0.5)
    found = with_alert_threshold(quiet, PLAN, TABLE)
    assert found.alarm_above == pytest.approx(float(beta.ppf(0.95, differing + 1, len(sample) - differing)))
    assert disagreement_bound(PLAN.cascade, sample, 0.05) == (differing, len(sample), found.alarm_above)
    given = quiet.model_copy(update={"alarm_above": 0.5})
    assert with_alert_threshold(given, PLAN, TABLE) == given
    with pytest.raises(InvalidInput, match="the split 'certification' has no items"):
        with_alert_threshold(quiet, PLAN, TABLE.rows(TABLE.splits != "certification"))


@pytest.mark.parametrize(
    ("audits", "why"),
    [
        (Audits(share=0.01, usd_per_hour=0.5), "alarm_above: is required"),
        (
            Audits(share=0.01, usd_per_hour=1e-12, alarm_above=0.03),
            "usd_per_hour: must cover at least one audit per hour",
        ),
    ],
    ids=["no alarm", "no money"],
)
def test_audits_that_cannot_be_are_refused(audits: Audits, why: str) -> None:
    with pytest.raises(InvalidInput, match=why):
        serve_config(PLAN, ledger_dir=None, audits=audits)


@pytest.mark.parametrize(
    ("text", "why"),
    [
        (AUDITS + "alarm_above: 0.03\nbudget: 3\n", "budget"),
        (AUDITS.replace("0.01", "0"), "share"),
        (AUDITS.replace("0.01", "'0.01'"), "share"),
        (AUDITS + "alarm_above: 1.5\n", "alarm_above"),
        (LIMITS + "keep: 3\n", r":5: keep: is not a known key; did you mean 'keep_days'\?"),
        (LIMITS.replace("64", "0"), ":3: max_part_mib: must be >= 1, got 0"),
        (LIMITS.replace("30", "-1"), ":4: keep_days: must be > 0, got -1"),
        (TRACING.replace("http://collector:4318/v1/traces", "collector:4317"), "must be an OTLP/HTTP URL"),
        (TRACING.replace("/v1/traces", ""), "must include the path, got 'http://collector:4318'"),
        (TRACING.replace("0.01", "1.5"), ":4: sample: must be <= 1, got 1.5"),
    ],
)
def test_mistakes_in_files_are_named(tmp_path: Path, text: str, why: str) -> None:
    (tmp_path / "settings.yaml").write_text(text)
    with pytest.raises(InvalidInput, match=why):
        files.read_any(tmp_path / "settings.yaml")


def test_a_sample_without_early_answers_that_differ_still_bounds_them() -> None:
    cascade = factories.cascade(rule="vote", quorum=2)
    agreeing = TABLE.rows(np.flatnonzero((TABLE.answers == TABLE.answers[:, :1]).all(axis=1)))
    differing, items, bound = disagreement_bound(cascade, agreeing, 0.05)
    assert differing == 0
    assert bound == pytest.approx(1 - 0.05 ** (1 / items))
