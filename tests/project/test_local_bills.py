"""Reports of services that ran on this machine: which GPUs they name, and when their costs are estimates."""

from __future__ import annotations

import pytest

import coe
from coe.cost import machines
from coe.cost.machines import MODELS_HERE
from coe.deploy.services.bills import ESTIMATED_PRICE, past_bills
from coe.deploy.services.on_cluster import remember
from coe.ledger import write_ledger
from coe.ledger.report.findings.notes import LOCAL_RUN
from coe.ledger.report.views.text import render_text
from coe.project.store_entries import LEDGER
from tests.ledger.report.records_case import record_hour, shared_plan
from tests.support import factories
from tests.support import report_case as case

GPU_NOTE = (
    "Replicas on this machine's 2 x T4: "
    "1 x small (0.25 GPU each), 1 x other (0.25 GPU each), 1 x large (0.25 GPU each)."
)


def machine(node_type, accelerator="T4", gpus=2, **changes):
    return factories.offer(node_type, accelerator, 0.40, accelerators_per_node=gpus, market="owned", **changes)


def report_on_one_hour(folder, offers):
    (folder / "coe.yaml").write_text("models: {small: small.onnx}\ndata: rows.csv\n")
    project = coe.open(folder)
    plan = shared_plan(*offers)
    remember(project.cache, plan)
    write_ledger(project.cache.path(LEDGER) / "router.jsonl", plan.fingerprint(), case.START_S, record_hour(plan))

    (report,) = past_bills(project)
    return report


@pytest.mark.parametrize(
    ("offers", "expected_notes"),
    [
        pytest.param([machine("here")], [GPU_NOTE], id="machines-here"),
        pytest.param([machine("here", "CPU-here", gpus=0)], [], id="machines-here-without-gpus"),
        pytest.param(
            [machine("here-t4", part_of="here"), machine("here-l4", "L4", part_of="here")],
            [GPU_NOTE],
            id="unused-gpu-type",
        ),
        pytest.param([machine(MODELS_HERE)], [LOCAL_RUN, GPU_NOTE], id="local"),
        pytest.param([machine(MODELS_HERE, "CPU-here", gpus=0)], [LOCAL_RUN], id="local-without-gpus"),
        pytest.param([machine("server")], [], id="another-machine"),
    ],
)
def test_report_names_local_gpus_and_marks_only_estimates(tmp_path, offers, expected_notes):
    report = report_on_one_hour(tmp_path, offers)

    assert list(report.ledger_notes) == expected_notes
    assert report.cost("allocation").usd == pytest.approx(0.40 * len(offers))
    for note in expected_notes:
        assert note in " ".join(render_text(report).split())


@pytest.mark.parametrize(("entry", "is_estimate"), [("here", True), ({"here": 0.40}, False)])
def test_price_of_this_machine_is_an_estimate_unless_stated(tmp_path, entry, is_estimate):
    hardware = machines.Hardware(vcpus=4, memory_gib=8)

    report = report_on_one_hour(tmp_path, machines.offers([entry], here=lambda: hardware).offers)

    assert (ESTIMATED_PRICE in report.notes) == is_estimate
