"""How KubeRay reacts when one generated rayservice.yaml is applied over another.

`reaction` models the operator of KubeRay 1.5.1 to 1.7: `GenerateHashWithoutReplicasAndWorkersToDelete` in
utils/util.go, and `shouldPrepareNewCluster` and `shouldUpdateCluster` in rayservice_controller.go.
"""

from __future__ import annotations

import copy
from dataclasses import replace

import pytest
import yaml

from coe.deploy.build import serve_config
from coe.deploy.image import PROJECT_URI
from coe.deploy.manifests.cluster_files import cluster_files
from coe.deploy.manifests.kuberay import REVISION_LABEL, check_ray_service
from coe.ledger.archiving import EVERY_S
from coe.types import Access, LedgerLimits, Plan, Scaling
from tests.deploy.manifests_case import ADDS_GROUPS, IN_PLACE, NEW_CLUSTER, NOTHING, reaction
from tests.support.fleet_case import SETUP, aws_plan, shared_router_plan, snapshot


def generated_files(plan, setup=SETUP, project=None, **settings):
    settings = {"ledger_dir": "~/ledger", "access": Access(anyone=True), **settings}
    return cluster_files(plan, serve_config(plan, **settings), setup, project)


def written(plan, *arguments, **settings):
    service = yaml.safe_load(generated_files(plan, *arguments, **settings).texts["rayservice.yaml"])
    check_ray_service(service)
    return service


def without_revision(service):
    service = copy.deepcopy(service)
    del service["spec"]["rayClusterConfig"]["headGroupSpec"]["template"]["metadata"]["labels"][REVISION_LABEL]
    return service


def changed(model, **fields):
    return model.model_copy(update=fields)


PLAN = aws_plan()
T4 = snapshot("g4dn.xlarge")
LARGER = changed(PLAN, nodes=(*PLAN.nodes[:-1], changed(PLAN.nodes[-1], count=3)))
STRICTER_TIER = changed(PLAN.cascade.tiers[0], threshold=PLAN.cascade.tiers[0].threshold + 1)

CHANGES = {
    "more nodes": (PLAN, LARGER, IN_PLACE),
    "fewer nodes": (LARGER, PLAN, IN_PLACE),
    "load": (PLAN, changed(PLAN, workload=changed(PLAN.workload, rate_per_s=99.0)), IN_PLACE),
    "price": (PLAN, changed(PLAN, offers=tuple(changed(o, usd_per_hour=9.0) for o in PLAN.offers)), IN_PLACE),
    "threshold": (
        PLAN,
        changed(PLAN, cascade=changed(PLAN.cascade, tiers=(STRICTER_TIER, *PLAN.cascade.tiers[1:]))),
        IN_PLACE,
    ),
    "a second machine": (shared_router_plan(T4), shared_router_plan(T4, count=2), ADDS_GROUPS),
    "another instance type": (
        shared_router_plan(T4),
        shared_router_plan(T4, workers=snapshot("g5.xlarge")),
        ADDS_GROUPS,
    ),
}
"""The running plan, the new one, and what KubeRay would do without the revision label."""


@pytest.mark.slow
@pytest.mark.parametrize(("old", "new", "without_label"), CHANGES.values(), ids=CHANGES)
def test_a_new_plan_gets_a_new_cluster_with_its_nodes(old, new, without_label):
    running = written(old)
    applied = written(new)

    assert reaction(running, applied) == NEW_CLUSTER
    assert reaction(running, applied, operator_allows_upgrades=False) == NEW_CLUSTER
    assert reaction(without_revision(running), without_revision(applied)) == without_label

    workers = applied["spec"]["rayClusterConfig"]["workerGroupSpecs"]
    assert 1 + sum(group["replicas"] for group in workers) == sum(node.count for node in new.nodes)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new"),
    [
        ({}, {"logs": "json"}),
        ({}, {"ledger": LedgerLimits(sample=0.1)}),
        ({"scaling": Scaling(max_routers=2)}, {"scaling": Scaling(max_routers=3)}),
        ({"package": "s3://models/a.zip"}, {"package": "s3://models/b.zip"}),
    ],
    ids=["logs", "ledger", "max_routers", "weights in a bucket"],
)
def test_new_settings_get_a_new_cluster(old, new):
    assert reaction(written(PLAN, **old), written(PLAN, **new)) == NEW_CLUSTER


@pytest.mark.slow
def test_new_weights_in_the_image_get_a_new_cluster(tmp_path):
    def with_weights(content):
        (tmp_path / "weights.bin").write_bytes(content)
        return written(PLAN, replace(SETUP, content=""), tmp_path, package=PROJECT_URI)

    running = with_weights(b"old")

    assert reaction(running, with_weights(b"old")) == NOTHING
    assert reaction(running, with_weights(b"new")) == NEW_CLUSTER


def test_the_same_plan_starts_no_upgrade_after_it_was_stored():
    stored = Plan.model_validate_json(PLAN.model_dump_json(by_alias=True))

    assert reaction(written(PLAN), written(stored)) == NOTHING


def test_the_old_cluster_stays_until_it_has_exported_its_ledger():
    exporting = generated_files(PLAN, ledger=LedgerLimits(parquet="s3://ledgers/shop"))

    assert exporting.service["spec"]["rayClusterDeletionDelaySeconds"] >= EVERY_S + 60
    assert not any("deletes the ledger" in note for note in exporting.notes)


def test_without_a_lasting_ledger_the_old_cluster_is_deleted_at_once():
    assert "rayClusterDeletionDelaySeconds" not in generated_files(PLAN).service["spec"]
