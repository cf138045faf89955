"""Ray's real autoscaler rents the node of a trial, and releases it afterwards."""

from __future__ import annotations

import pytest

from coe.serving.cluster.labels import NODE_TYPE_LABEL
from tests.serving.autoscaler_case import L4, T4, wait_for, write_project
from tests.support.autoscaling_cluster import autoscaling_cluster, node_group

pytestmark = [pytest.mark.serving, pytest.mark.long]

KILLED = f"""
import os, signal, coe
from coe.serving.cluster.trial_node import rented_node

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


def test_a_trial_ends_if_the_type_is_sold_out_and_succeeds_when_it_is_back(tmp_path):
    write_project(tmp_path, port=8000)
    groups = {L4: node_group({NODE_TYPE_LABEL: L4}, cpus=4, gpus=1, max_workers=1)}

    with autoscaling_cluster(groups, idle_s=20) as cluster:
        trial = ("coe", "plan", "--measure", cluster.address, "--trial", L4)
        with cluster.sold_out(L4):
            refused = cluster.run(*trial, cwd=tmp_path)
        assert f"the cloud did not launch a {L4}" in " ".join(refused.stderr.split())

        done = cluster.run(*trial, cwd=tmp_path)
        assert done.returncode == 0, done.stderr


def test_a_trial_rents_nothing_from_an_autoscaler_that_ignores_labels(tmp_path):
    write_project(tmp_path, port=8000)
    groups = {name: node_group({NODE_TYPE_LABEL: name}, cpus=4, gpus=1, max_workers=1) for name in (T4, L4)}

    with autoscaling_cluster(groups, settings={"RAY_enable_autoscaler_v2": "0"}) as cluster:
        refused = cluster.run("coe", "plan", "--measure", cluster.address, "--trial", L4, cwd=tmp_path)

        assert "v1 ignores labels" in " ".join(refused.stderr.split())
        assert not cluster.lifetimes()
