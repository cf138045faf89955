"""The waits for batches that the scheduler chooses under a tight SLO, on a real Ray cluster."""

import numpy as np
import pytest

from coe.cascade.evaluate import route
from coe.deploy.build import serve_config
from coe.deploy.up.load_test import drive
from coe.io.data.dataset import DataSet
from coe.io.storage.files import write_predictions
from coe.placement.fleet_search import _SHORT_WAITS_S
from coe.types import Access
from tests.serving.service_case import table_plan
from tests.support import factories

pytestmark = [pytest.mark.serving, pytest.mark.long]


@pytest.mark.parametrize("wait_s", _SHORT_WAITS_S)
def test_every_query_gets_the_predicted_answer(deployed, ports, test_fleet, tmp_path, wait_s):
    table = factories.table(n=480)
    write_predictions(tmp_path / "predictions.npz", table)
    rows = DataSet(np.arange(len(table), dtype=np.float32)[:, None], table.labels, table.items, table.splits)

    plan = table_plan(table, tmp_path / "predictions.npz", test_fleet)
    plan = plan.model_copy(update={"workload": plan.workload.model_copy(update={"batch_wait_s": wait_s})})
    options = {"access": Access(anyone=True), "port": ports.http, "grpc_port": ports.grpc}
    with deployed(serve_config(plan, ledger_dir=str(tmp_path / "ledger"), **options)):
        bench = drive(f"http://127.0.0.1:{ports.http}", rows, rate_per_s=60.0, seed=1)

    routing = route(plan.cascade, table)
    assert [answer.answer for answer in bench.answers] == routing.answer.tolist()
    assert [answer.tier for answer in bench.answers] == routing.tier.tolist()
