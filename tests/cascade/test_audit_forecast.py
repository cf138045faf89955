"""The bound on disagreement that audits are compared with."""

from dataclasses import replace

import pytest
from scipy.stats import beta

from coe.cascade.audit_forecast import disagreement_bound
from coe.cascade.evaluate import route
from tests.support import factories


def test_the_bound_weights_the_classes_by_their_prevalence():
    table = factories.table(n=2000, classes=2)
    prevalence = dict(zip(table.classes, (0.9, 0.1), strict=True))
    cascade = factories.cascade(first=("small",), threshold=0.6)
    differs = route(cascade, table).answer != table.outputs(["large"]).answers[:, 0]

    # Clopper-Pearson bounds, each at half of the error probability.
    expected = 0.0
    for label, share in enumerate(prevalence.values()):
        in_class = differs[table.labels == label]
        expected += share * beta.ppf(1 - 0.05 / 2, in_class.sum() + 1, (~in_class).sum())

    count, rows, bound = disagreement_bound(cascade, replace(table, prevalence=prevalence), 0.05)

    assert (count, rows) == (differs.sum(), 2000)
    assert bound == pytest.approx(expected)
