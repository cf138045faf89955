"""The node time of plans whose routers overlap."""

import pytest

from coe.ledger import LedgerReader
from coe.types.records import NodeSpan
from tests.support.ledger_case import PLAN, write

START_S = 1_796_083_200.0
PLANS = {name: PLAN.model_copy(update={"name": name}) for name in ("old", "new")}


def router(plan, start_s, end_s, node_type="t4-node", cluster="one"):
    return PLANS[plan], cluster, NodeSpan(node_type, 1, 1.0, START_S + start_s, START_S + end_s)


@pytest.mark.parametrize(
    ("routers", "old_s", "new_s"),
    [
        pytest.param([router("old", 0, 133), router("new", 100, 200)], 100, 100, id="update"),
        pytest.param([router("old", 0, 200), router("new", 100, 110)], 190, 10, id="new router fails"),
        pytest.param([router("old", 0, 60), router("new", 50, 90), router("old", 55, 99)], 94, 5, id="rollback"),
        pytest.param([router("old", 0, 120), router("old", 1, 150), router("new", 100, 200)], 100, 100, id="routers"),
        pytest.param([router("old", 0, 133, "a100-node"), router("new", 100, 200)], 133, 100, id="other nodes"),
        pytest.param([router("old", 0, 133), router("new", 100, 200, cluster="two")], 133, 100, id="other cluster"),
        pytest.param([router("old", 0, 5000), router("new", 100, 4100)], 5000, 4000, id="separate services"),
    ],
)
def test_each_second_of_a_node_is_billed_to_one_plan(tmp_path, routers, old_s, new_s):
    for number, (plan, cluster, span) in enumerate(routers):
        write(tmp_path, [span], name=f"router{number}", cluster=cluster, plan=plan)

    for name, expected_s in {"old": old_s, "new": new_s}.items():
        ledger = LedgerReader(tmp_path, PLANS[name].fingerprint())
        for spans in (list(ledger), ledger.sums().spans):
            assert sum(span.end_s - span.start_s for span in spans) == expected_s
