"""The measurement of a project's servers: each model's best candidates are started, one at a time, and timed."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from coe.cost.machines import HERE
from coe.errors import Infeasible, InvalidInput, Problem
from coe.gateway.hosting.plan import served_routes, this_machine
from coe.placement.servers.forecast import SHORTLISTED, ranked
from coe.project.folder import ProjectFolder
from coe.project.server_speeds import measure_server
from coe.serving.cluster.connection import connected
from coe.serving.cluster.labels import NODE_TYPE_LABEL
from coe.serving.llm_servers.heartbeats import node_types


def measure_servers(project: ProjectFolder, address: str, notify: Callable[[str], None]) -> None:
    """Time the best candidates among the machines of the Ray cluster at `address`, or `here`; later plans use the results.

    Raises `InvalidInput` where no model can be timed there.
    """
    routes = served_routes(project)
    if address == HERE:
        has = this_machine(project)
        there = [
            o
            for o in routes.options
            if o.offer.market == "simulated"
            or (o.offer.accelerator == has.accelerator and o.gpus <= has.accelerators_per_node)
        ]
    else:
        with connected(address):
            present = node_types()
        there = [option for option in routes.options if option.offer.node_type in present]
    chosen, wanted, placed = [], set[str](), None
    with suppress(Infeasible):  # an estimate may be what forbids it
        placed = routes.place("saving")
    for name, model in routes.models.items():
        if model.entry.serve is None:
            notify(f"{name} has no `serve` command: benchmark it with `vllm bench serve`, then run coe import speeds")
            continue
        best = ranked(routes, name, placed)
        wanted |= {option.offer.node_type for option in best[:SHORTLISTED]}
        at_hand = (next((option for option in there if option.key == each.key), None) for each in best)
        chosen += list(filter(None, at_hand))[:SHORTLISTED]
    if not chosen:
        remedy = (
            f"start Ray on one node each of {', '.join(sorted(wanted))} with --labels {NODE_TYPE_LABEL}=TYPE and "
            "pass its address, or write `machines: here`"
        )
        raise InvalidInput(
            Problem("--measure", "has no node on which a model can be benchmarked", address, remedy * bool(wanted))
        )
    for option in chosen:
        measure_server(project, option, None if address == HERE else address, routes.workload.latency_s, notify)
