"""Ray's real autoscaler rents the node of a trial, and releases it afterwards."""

from __future__ import annotations

import pytest

from coe.cluster.labels import NODE_TYPE_LABEL
from tests.serving.autoscaler_case import L4, T4, wait_for, write_project
from tests.support.autoscaling_cluster import autoscaling_cluster, node_group

pytestmark = [pytest.mark.serving, pytest.mark.long]

KILLED = f"""
import os, signal, coe
from coe.deploy.trial_node import rented_node

with rented_node(os.environ["RAY_ADDRESS"], coe.machines(["aws/{L4}"]).offer("{L4}")):
    os.kill(os.getpid(), signal.SIGKILL)
"""


def test_a_trial_rents_one_node_and_releases_it_even_after_a_kill(tmp_path):
    write_project(tmp_path, port=8000)
    groups = {"trial": node_group({NODE_TYPE_LABEL: L4}, cpus=4, gpus=1, max_workers=2)}

    with autoscaling_cluster(groups, idle_s=20) as cluster:

        def wait_for_release(nodes):
            wait_for(lambda: not cluster.workers(), cluster, "the release")
            assert [bool(node.joined_s) for node in cluster.lifetimes()] == [True] * nodes

        done = cluster.run("coe", "plan", "--measure", cluster.address, "--trial", L4, cwd=tmp_path)
        assert done.returncode == 0, done.stderr
        assert "only simulates L4" in done.stderr
        wait_for_release(nodes=1)

        assert cluster.run("python", "-c", KILLED).returncode == -9
        wait_for_release(nodes=2)

        refused = cluster.run("coe", "plan", "--measure", cluster.address, "--trial", T4, cwd=tmp_path)
        assert f"no node group that can add a {T4}" in " ".join(refused.stderr.split())
