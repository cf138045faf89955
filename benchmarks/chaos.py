"""Inject faults into a local cluster under steady load, and check every answer.

    python -m benchmarks.chaos [--rate 30] [--seconds 25] [--only "link to a node"] [--json OUT]

The service has two routers, models that replay a table, and a plan that survives the loss of a node. Each row injects
one fault five seconds after the load starts, and the load continues until the fault is over. The faults are killed
processes, a lost node, models that hang, return garbage or slow down, a redeployed plan, a threshold changed live, and
a slow or cut network link (`benchmarks.slow_link`, latency SLO 0.5 s). The redeployment is repeated with spare
capacity, and with two replicas of every deployment; in those rows the service and the client run at a higher priority
than other work on the machine.

cut      connections that broke when a router was killed; each request is retried once
wrong    answers that match neither the plan's offline evaluation nor the last tier, and do not report a missing vote
not run  rows whose requirements are missing, with the reason
"""

from __future__ import annotations

import argparse
import os
import signal
import time
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks import chaos_hosts
from benchmarks.chaos_load import Served, load, measured, not_run
from benchmarks.chaos_world import (
    DELAY_S,
    DOUBLE,
    LAST,
    LINKED,
    MEMBERS,
    ROOMY,
    SINGLE,
    Setting,
    World,
    running,
)
from benchmarks.figures import publish
from benchmarks.slow_link import NoLink
from coe.cluster.labels import SERVE_ENV
from coe.deploy import local_cluster
from coe.types import Plan


def main() -> None:
    """Cause failures and publish the results."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rate", type=float, default=30.0, help="queries per second; the plan is for twice as many")
    parser.add_argument("--seconds", type=float, default=25.0, help="minimum duration of each row")
    parser.add_argument(
        "--only", default="", metavar="WORDS", help="run only the baseline and the faults whose name contains this"
    )
    parser.add_argument("--json", metavar="OUT")
    parser.add_argument(
        "--queries", metavar="OUT", help="write every query with its latency to this file, as JSON lines"
    )
    args = parser.parse_args()
    names = [name for faults in (*FAULTS.values(), *chaos_hosts.FAULTS.values()) for name in faults]
    if not any(args.only in name for name in names):
        parser.error("--only: there are " + ", ".join(f'"{name}"' for name in names))
    os.environ.update(SERVE_ENV)  # before Serve is imported, which reads them then
    os.environ["RAY_USAGE_STATS_ENABLED"] = "0"
    rows = [row for setting, faults in FAULTS.items() for row in _rows(setting, faults, args)]
    rows += chaos_hosts.rows(args)
    publish("chaos", rows, args.json)


def _rows(setting: Setting, faults: Mapping[str, Fault], args: argparse.Namespace) -> list[dict[str, Any]]:
    """The rows of one setting, with the calm before; none where none is wanted."""
    wanted = {name: fault for name, fault in faults.items() if args.only in name}
    if not wanted:
        return []
    try:
        with running(setting, args.rate) as world:
            load(world.target, args.rate, 5.0, lambda: None, "warm")
            rows = []
            for number, (name, fault) in enumerate(({CALM: _nothing} | wanted).items()):
                rows.append(measured(world.target, name, partial(fault, world), f"{number}-", args))
            return rows
    except NoLink as reason:
        return not_run(wanted, setting.name, reason)


# --- Faults -------------------------------------------------------------------------------------------------------------------


def _kill(world: World, name: str) -> None:
    """SIGKILL to one process whose title holds `name`, of this cluster alone."""
    for pid in local_cluster.processes(world.state):
        try:
            title = (Path("/proc") / str(pid) / "cmdline").read_bytes().decode(errors="replace")
        except OSError:
            continue
        if name in title:
            os.kill(pid, signal.SIGKILL)
            return
    raise RuntimeError(f"no process of the cluster is called {name}")


def _kill_member(world: World) -> None:
    _kill(world, f"ServeReplica:coe:{world.plan.placements[0].deployment}")


def _kill_many(world: World) -> None:
    """One replica of every first-tier member, a second apart."""
    for member in MEMBERS:
        _kill(world, f"ServeReplica:coe:{next(p.deployment for p in world.plan.placements if p.member == member)}")
        time.sleep(1.0)


def _kill_router(world: World) -> None:
    _kill(world, "ServeReplica:coe:router")


def _lose_node(world: World) -> None:
    """Everything that a node with members runs, raylet first."""
    leader = next(n.pid for n in world.state.nodes if n.node_type == world.busiest)
    os.killpg(leader, signal.SIGKILL)


def _do_harm(member: str, harm: str, seconds: float) -> Fault:
    def fault(world: World) -> None:
        world.harm.write_text(f"{member} {harm}\n")
        time.sleep(seconds)
        world.harm.unlink()

    return fault


def _change_threshold(world: World) -> None:
    """Two votes of three instead of three, without a restart."""
    from coe.deploy.build import live_config, serve_config

    eager = _eager(world.plan)
    world.target.served.append(Served(eager, world.table))
    world.deploy(live_config(eager, serve_config(world.plan, ledger_dir=str(world.folder / "ledger"), port=world.port)))
    world.settle()


def _deploy_anew(world: World) -> None:
    """Smaller batches: other deployments, which Serve replaces one after the other. Over when all of them run."""
    from coe.deploy.build import serve_config

    smaller = world.plan.model_copy(
        update={"placements": tuple(p.model_copy(update={"batch_size": 2}) for p in world.plan.placements)}
    )
    world.target.served.append(Served(smaller, world.table))
    config = serve_config(smaller, ledger_dir=str(world.folder / "ledger"), port=world.port)
    if world.setting.has_room:
        surging = [{"name": p.deployment, "max_surge_percent": 100} for p in smaller.placements]
        config["applications"][0]["deployments"] = surging
    world.deploy(config)
    world.settle()


def _eager(of: Plan) -> Plan:
    tier = of.cascade.tiers[0].model_copy(update={"quorum": 2})
    return of.model_copy(update={"cascade": of.cascade.model_copy(update={"tiers": (tier, *of.cascade.tiers[1:])})})


def _slow_link(delay_s: float, seconds: float, *, is_cut: bool = False) -> Fault:
    """The link takes so much longer each way, or nothing arrives."""

    def fault(world: World) -> None:
        assert world.link is not None
        world.link.set(delay_s=DELAY_S + delay_s, is_cut=is_cut)
        time.sleep(seconds)
        world.link.set(delay_s=DELAY_S)

    return fault


def _nothing(world: World) -> None:
    """Calm."""
    del world


Fault = Callable[[World], None]
CALM = "calm"
FAULTS: dict[Setting, dict[str, Fault]] = {
    SINGLE: {
        "a model's replica is killed": _kill_member,
        "three replicas are killed": _kill_many,
        "a router is killed": _kill_router,
        "a model hangs for 8 s": _do_harm("one", "hang", 8.0),
        "a model replies in the wrong shape for 8 s": _do_harm("two", "shape", 8.0),
        "a model replies with NaN for 8 s": _do_harm("three", "nan", 8.0),
        "the last model takes 0.15 s longer for 8 s": _do_harm(LAST, "slow", 8.0),
        "a threshold is changed live": _change_threshold,
        "a changed plan is deployed": _deploy_anew,
        "a node is lost": _lose_node,
    },
    ROOMY: {"a changed plan is deployed, room for new replicas beside the old": _deploy_anew},
    DOUBLE: {"a changed plan is deployed, two replicas each": _deploy_anew},
    LINKED: {
        "the link to a node takes 50 ms longer for 8 s": _slow_link(0.05, 8.0),
        "the link to a node takes 2 s longer for 8 s": _slow_link(2.0, 8.0),
        "the link to a node is cut for 8 s": _slow_link(0.0, 8.0, is_cut=True),
    },
}


if __name__ == "__main__":
    main()
