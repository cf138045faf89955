"""`serve.yaml` from a plan: what it holds, and that misspelt keys do not slip through."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import yaml
from ray.serve.schema import ServeDeploySchema

from coe.deploy.build import _check_keys, header, serve_config
from coe.errors import InvalidInput, Stale
from coe.io.storage.files import to_yaml
from coe.members.code import fingerprint
from coe.serving.app import CascadeArgs, build
from coe.serving.cluster.labels import NODE_TYPE_LABEL
from coe.serving.cluster.nodes import HEAD
from coe.serving.model_loading import loaded
from coe.types import Member, Prices
from tests.support import factories
from tests.support.plan_case import planned


def test_the_config_survives_yaml_and_carries_the_whole_plan() -> None:
    found = planned()
    config = yaml.safe_load(to_yaml(serve_config(found, ledger_dir=None)))
    ServeDeploySchema.model_validate(config)
    arguments = config["applications"][0]["args"]
    assert CascadeArgs.model_validate(arguments).plan == found
    assert config["http_options"]["host"] == "127.0.0.1"


def test_one_deployment_per_member_and_node_type_pinned_to_it() -> None:
    found = planned()
    application = build(CascadeArgs(plan=found))
    bound = application._bound_deployment
    handles = bound.init_args[2]
    assert set(handles) == {p.deployment for p in found.placements}
    for placement in found.placements:
        deployment = handles[placement.deployment]._bound_deployment
        options = deployment.ray_actor_options
        assert options["label_selector"] == {NODE_TYPE_LABEL: placement.node_type}
        assert deployment.num_replicas == placement.replicas
        if placement.node_type != "cpu-node":
            assert options["num_gpus"] == placement.share
    assert found.router.shares_node
    assert bound.ray_actor_options["resources"].keys() == {HEAD}
    assert bound.name == "router"


def test_the_header_says_what_the_cluster_needs_and_what_it_costs() -> None:
    found = planned()
    text = header(found)
    assert "RAY_SERVE_THROUGHPUT_OPTIMIZED=1" in text
    assert all(f"{n.count} x {n.node_type}" in text for n in found.nodes)
    assert "a price list for tests (2026-11-01)" in text


@pytest.mark.parametrize(
    ("config", "key"),
    [
        ({"aplications": []}, "serve.yaml: aplications"),
        ({"http_options": {"prot": 1}}, "serve.yaml: http_options: prot"),
        ({"applications": [{"nmae": "x"}]}, r"serve.yaml: applications\[0\]: nmae"),
    ],
)
def test_keys_that_ray_would_ignore_are_refused(config: dict[str, object], key: str) -> None:
    with pytest.raises(InvalidInput, match=f"{key}: is not a Ray Serve key"):
        _check_keys(config, ServeDeploySchema, "serve.yaml")


def test_a_node_type_that_ray_takes_for_no_label_is_refused() -> None:
    cpu, t4, _ = factories.prices().offers
    too_long = t4.model_copy(update={"node_type": "t4/" + "x" * 70})
    found = planned(prices=Prices(offers=(cpu, too_long)))
    with pytest.raises(InvalidInput, match="must have at most 63 letters"):
        serve_config(found, ledger_dir=None)


def test_a_model_that_changed_after_its_certificate_is_refused_by_build_and_by_replicas(tmp_path: Path) -> None:
    """Somebody inverts the answers of a certified model: a plan knows the bytes that it was made for."""
    source = "import numpy as np\ndef predict(batch):\n    return np.eye(5, dtype=np.float32)[[0] * len(batch)]\n"
    (tmp_path / "changing.py").write_text(source)
    pool = factories.pool()
    members = tuple(Member(name=m.name, runner="function", model="changing:predict") for m in pool.members)
    pool = pool.model_copy(update={"members": members})
    table = replace(factories.table(n=400), sources={m.name: fingerprint(m, tmp_path) for m in members})
    found = planned(pool=pool, table=table).model_copy(update={"python_path": str(tmp_path)})
    placement = found.placements[0]
    serve_config(found, ledger_dir=None)
    loaded(found.pool, placement, str(tmp_path)).close()

    (tmp_path / "changing.py").write_text(source.replace("[0]", "[1]"))
    with pytest.raises(Stale, match=f"model '{placement.member}': its code or weights have changed"):
        serve_config(found, ledger_dir=None)
    with pytest.raises(
        Stale, match=f"model '{placement.member}': its code or weights have changed.*changing.py; restore the"
    ):
        loaded(found.pool, placement, str(tmp_path))


def test_a_model_that_fails_on_the_made_up_first_item_serves_all_the_same(tmp_path: Path) -> None:
    """A function may read JSON, say, which a replica's own first item is not."""
    source = (
        "import json\nimport numpy as np\n"
        "def predict(batch):\n    return np.eye(5)[[json.loads(text)['age'] for text in batch[:, 0]]]\n"
    )
    (tmp_path / "reads_json.py").write_text(source)
    members = tuple(
        Member(name=m.name, runner="function", model="reads_json:predict") for m in factories.pool().members
    )
    pool = factories.pool().model_copy(update={"members": members, "input_dtype": "text", "input_shape": (1,)})
    runner = loaded(pool, planned().placements[0], str(tmp_path))
    assert runner.predict(np.array([['{"age": 3}']])).argmax(axis=1).tolist() == [3]
    runner.close()
