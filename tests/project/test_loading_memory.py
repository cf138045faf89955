"""The warning about weights that pass through a GPU node's main memory."""

import re

import pytest

import coe
from coe.placement.effort import Effort
from coe.placement.request import PlanRequest, single_model_cascade
from coe.placement.schedule import peak_plan
from coe.project.check.serving_notes import loading_notes
from coe.types import Member, Profiles
from tests.support import factories

GRAPH = {"runner": "onnx", "weights": "m.onnx"}
FACTORY = {"runner": "torch", "model": "networks:build", "weights": "m.safetensors"}
WHOLE_MODULE = {"runner": "torch", "weights": "m.pt", "options": {"pickle": True}}


@pytest.mark.parametrize(
    ("entry", "machine", "weights_gib", "needed"),
    [
        (GRAPH, "aws/g6.xlarge", 14, ["15.5 GiB"]),
        (FACTORY, "aws/g6.xlarge", 14, ["15.5 GiB"]),
        (FACTORY, "aws/g6.xlarge", 4, []),
        (FACTORY, "aws/g6.2xlarge", 14, []),
        (WHOLE_MODULE, "aws/g6.xlarge", 14, []),
    ],
)
def test_a_node_must_hold_the_weights_that_load_on_its_host(entry, machine, weights_gib, needed):
    pool = factories.pool().model_copy(update={"members": (Member(name="large", **entry),)})
    profiles = Profiles(profiles=(factories.profile("large", "L4", 0.001, memory_gib=weights_gib),))
    inputs = (pool, factories.table(), profiles, coe.machines([machine]), factories.workload())
    request = PlanRequest(*inputs, cascades=(single_model_cascade("large"),), effort=Effort.BOUND)
    plan = peak_plan(request.for_price_only())

    assert re.findall(r"Loading large may take (\S+ GiB)", " ".join(loading_notes(plan, profiles))) == needed
