"""Ray can start each model's replicas on the nodes of its planned instance type, and on no others."""

import pytest
from ray._raylet import node_labels_match_selector

from coe.serving.app import CascadeArgs, application_on
from coe.serving.cluster.nodes import Matching, living
from coe.types import PlannedNodes
from tests.serving.cluster.nodes_case import node
from tests.support import factories, report_case

GPUS = {"t4-1": "T4", "t4-2": "T4", "l4-1": "L4", "a100-1": "A100", "a100-2": "A100", "a100-3": "A100"}


def plan_on_three_gpu_types():
    """Return a plan with `small` on two T4s, `other` on one L4, and `large` on three A100s."""
    plan = report_case.plan()
    l4 = factories.offer("l4-node", "L4", 1.08)
    counts = {"t4-node": 2, "l4-node": 1, "a100-node": 3, "cpu-node": 1}

    placements = tuple(
        placement.model_copy(update={"node_type": node_type, "replicas": counts[node_type], "share": 1.0})
        for placement, node_type in zip(plan.placements, ("t4-node", "l4-node", "a100-node"), strict=True)
    )
    nodes = tuple(PlannedNodes.model_construct(node_type=name, count=count) for name, count in counts.items())
    return plan.model_copy(update={"placements": placements, "nodes": nodes, "offers": (*plan.offers, l4)})


@pytest.mark.parametrize("has_coe_labels", [False, True], ids=["stock cluster", "generated cluster"])
def test_each_model_selects_the_nodes_of_its_own_gpu_type(has_coe_labels):
    def labels(node_type):
        return {"coe.dev/node-type": node_type} if has_coe_labels else {}

    workers = [node(name, gpu, labels=labels(f"{gpu.lower()}-node")) for name, gpu in GPUS.items()]
    nodes = living([node("head", labels=labels("cpu-node")), *workers, node("unplanned", "A10G")])
    plan = plan_on_three_gpu_types()

    application = application_on(CascadeArgs.model_construct(plan=plan), Matching(plan, nodes))

    selected = {}
    for name, handle in application._bound_deployment.init_args[2].items():
        deployment = handle._bound_deployment
        selector = deployment.ray_actor_options["label_selector"]
        eligible = {each.id for each in nodes if node_labels_match_selector(dict(each.labels), selector)}
        selected[name] = (deployment.num_replicas, eligible)

    assert selected == {
        "small@t4-node": (2, {"t4-1", "t4-2"}),
        "other@l4-node": (1, {"l4-1"}),
        "large@a100-node": (3, {"a100-1", "a100-2", "a100-3"}),
    }
