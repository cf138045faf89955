"""`ray-head.service` and `ray-worker@.service`: Ray on machines of your own, under systemd.

It starts with the machine, and again whenever it ends, so that a lost head comes back without anybody's help.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from coe.cluster.labels import NODE_TYPE_LABEL
from coe.deploy.node_groups import ClusterSetup, cluster_name, environment, node_groups
from coe.types.servers import AnyPlan

HEAD_UNIT = "ray-head.service"
WORKER_UNIT = "ray-worker@.service"
FOLDER = "/etc/systemd/system/"
PORT = 6379
OWN_SETTINGS = "/etc/coe/ray"
"""A file with settings of one machine, and the password of the Redis where it wants one."""
ADAPT = "# Adapt User and the path of ray where they are others than here. Then, on"


def head_unit(plan: AnyPlan, setup: ClusterSetup) -> str:
    """The unit of the machine with Ray's head, which is one of the routers'."""
    use = [
        f"{ADAPT} the head:",
        f"#   sudo cp {HEAD_UNIT} {FOLDER} && sudo systemctl enable --now {HEAD_UNIT.removesuffix('.service')}",
    ]
    settings, arguments = _settings(plan, is_head=True), ["--head", f"--port={PORT}"]
    if setup.redis is not None:
        use.append(f"# If the Redis wants a password, write the line REDIS_PASSWORD=... into {OWN_SETTINGS}.")
        settings |= {"RAY_REDIS_ADDRESS": setup.redis, "RAY_external_storage_namespace": cluster_name(plan)}
        arguments.append("--redis-password=${REDIS_PASSWORD}")
    return _unit(use, "Ray's head", settings, node_groups(plan)[0].offer.node_type, arguments)


def worker_unit(plan: AnyPlan) -> str:
    """The unit of all other machines; what stands behind its @ is the machine's type."""
    unit = WORKER_UNIT.removesuffix(".service")
    use = [
        f"{ADAPT} each other machine, with the head's address and the machine's own type:",
        f"#   sed 's/HEAD:/10.0.0.1:/' {WORKER_UNIT} | sudo tee {FOLDER}{WORKER_UNIT}",
        f"#   sudo systemctl enable --now {unit}{plan.nodes[-1].node_type}",
    ]
    return _unit(use, "Ray on a machine of type %i", _settings(plan), "%i", [f"--address=HEAD:{PORT}"])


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
        "# a file of yours for options of this machine alone: RAY_START_OPTIONS=--node-ip-address=10.0.0.1",
        f"EnvironmentFile=-{OWN_SETTINGS}",
        f"ExecStart={' '.join(started)} $RAY_START_OPTIONS",
        "Restart=always",
        "RestartSec=2",
        "LimitNOFILE=65536",
        "",
        "[Install]",
        "WantedBy=multi-user.target",
    ]
    return "\n".join(lines) + "\n"
