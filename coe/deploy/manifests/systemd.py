"""`ray-head.service` and `ray-worker@.service`: Ray on machines of your own, under systemd.

It starts with the machine, and again whenever it ends, so that a lost head comes back without anybody's help.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from coe.serving.cluster.labels import NODE_TYPE_LABEL
from coe.serving.cluster.node_groups import ClusterSetup, cluster_name, environment, node_groups
from coe.types import Plan
from coe.types.servers import AnyPlan

HEAD_UNIT = "ray-head.service"
WORKER_UNIT = "ray-worker@.service"
FOLDER = "/etc/systemd/system/"
PORT = 6379
OWN_SETTINGS = "/etc/coe/ray"
"""A file with settings of one machine, and the password of the Redis where it wants one."""
ADAPT = "# Adjust User and the path of ray if they differ on the target node. Then, on"
LINK_OUTAGE = "Ray exits on a node whose link was down for about a minute"
SUPERVISE = f"run it under {WORKER_UNIT} from `coe plan --write`, which makes the node rejoin"


def remote_node_types(plan: Plan) -> list[str]:
    """Return the instance types that reach the head node over a link between sites."""
    sites = plan.workload.sites
    if sites is None:
        return []
    return [nodes.node_type for nodes in plan.nodes if plan.offer(nodes.node_type).site not in ("", sites.ingress)]


def head_unit(plan: AnyPlan, setup: ClusterSetup) -> str:
    """The unit of the machine with Ray's head, which is one of the routers'."""
    use = [
        f"{ADAPT} the head node:",
        f"#   sudo cp {HEAD_UNIT} {FOLDER} && sudo systemctl enable --now {HEAD_UNIT.removesuffix('.service')}",
    ]
    settings, arguments = _settings(plan, is_head=True), ["--head", f"--port={PORT}"]
    if setup.redis is not None:
        use.append(f"# If Redis requires a password, add the line REDIS_PASSWORD=... to {OWN_SETTINGS}.")
        settings |= {"RAY_REDIS_ADDRESS": setup.redis, "RAY_external_storage_namespace": cluster_name(plan)}
        arguments.append("--redis-password=${REDIS_PASSWORD}")
    return _unit(use, "Ray head node", settings, node_groups(plan)[0].offer.node_type, arguments)


def worker_unit(plan: AnyPlan) -> str:
    """The unit of all other machines; what stands behind its @ is the machine's type."""
    unit = WORKER_UNIT.removesuffix(".service")
    use = [
        f"{ADAPT} each worker node, with the head node's address and the worker's node type:",
        f"#   sed 's/HEAD:/10.0.0.1:/' {WORKER_UNIT} | sudo tee {FOLDER}{WORKER_UNIT}",
        f"#   sudo systemctl enable --now {unit}{plan.nodes[-1].node_type}",
    ]
    return _unit(use, "Ray worker node of type %i", _settings(plan), "%i", [f"--address=HEAD:{PORT}"])


def _settings(plan: AnyPlan, *, is_head: bool = False) -> dict[str, str]:
    """Ray's and Serve's settings. `coe` is installed there, and `coe up` brings the models' code."""
    settings = environment(plan, is_head=is_head)
    del settings["PYTHONPATH"]
    return {"RAY_AUTH_MODE": "token", **settings, **({"PYTHONPATH": plan.python_path} if plan.python_path else {})}


def _unit(use: Sequence[str], what: str, settings: Mapping[str, str], node_type: str, arguments: Sequence[str]) -> str:
    ray = Path(sys.executable).parent / "ray"
    started = [f"{ray} start --block --disable-usage-stats --labels={NODE_TYPE_LABEL}={node_type}", *arguments]
    lines = [
        *use,
        "[Unit]",
        f"Description={what}",
        "Wants=network-online.target",
        "After=network-online.target",
        "StartLimitIntervalSec=0",
        "",
        "[Service]",
        f"User={os.environ.get('USER') or os.getuid()}",
        *(f'Environment="{name}={value}"' for name, value in settings.items()),
        "# Optional file with settings for this node, such as RAY_START_OPTIONS=--node-ip-address=10.0.0.1",
        f"EnvironmentFile=-{OWN_SETTINGS}",
        f"ExecStart={' '.join(started)} $RAY_START_OPTIONS",
        "# Only `ray start` gets SIGTERM, so that it can drain the node before it stops Ray's other processes.",
        "KillMode=mixed",
        "Restart=always",
        "RestartSec=2",
        "LimitNOFILE=65536",
        "",
        "[Install]",
        "WantedBy=multi-user.target",
    ]
    return "\n".join(lines) + "\n"
