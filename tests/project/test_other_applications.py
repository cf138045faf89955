"""A cluster that serves others: a project has a place beside them, and knows its own application."""

from __future__ import annotations

from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest

import coe
from coe.deploy.build import serve_config
from coe.deploy.services.identity import Intent
from coe.deploy.services.other_applications import find_place
from coe.deploy.services.resolution import resolve_service
from coe.deploy.services.rollout import service_of
from coe.deploy.services.shared_serve import join_serve
from coe.deploy.services.shutdown import down
from coe.errors import InvalidInput, Unavailable
from coe.gateway.config import serve_entry
from coe.gateway.project import deployment as routes_deployment
from coe.gateway.project.config import gateway_config
from coe.io.storage import files
from coe.members.code import fingerprint
from coe.members.shorthand import member_from
from coe.opening import kind_of
from coe.project.running import RunningService
from coe.project.served_plan import SERVED
from coe.project.store_entries import STATE
from coe.serving.cluster import applications, served_plans, service
from coe.serving.cluster.applications import FOLDER_ENV, RELEASE_ENV
from coe.types import Member, Plan
from tests.project.gateway_case import project as gateway
from tests.project.stand_in_cluster import use_head_folder
from tests.support.fleet_case import aws_plan
from tests.support.starter_case import write_quick_starter

Details = dict[str, Any]
CLUSTER = "10.0.0.1:6379"


@pytest.fixture(autouse=True)
def head(tmp_path_factory, monkeypatch):
    use_head_folder(monkeypatch, tmp_path_factory.mktemp("heads"), lambda: CLUSTER)
    monkeypatch.setattr(served_plans, "served_applications", applications.applications)


def serving(monkeypatch: pytest.MonkeyPatch, *, host: str = "127.0.0.1", port: int = 8123, **found: Details) -> None:
    """The cluster serves these applications."""
    details = {"http_options": {"host": host, "port": port}, "applications": found}
    monkeypatch.setattr(applications, "serve_details", lambda: details)


def stranger(route: str | None = "/hello") -> Details:
    """What Serve says of an application that is not ours."""
    return {"status": "RUNNING", "route_prefix": route, "deployments": {"Hello": {"deployment_config": {}}}}


def cascade(plan: Plan, route: str = "/") -> Details:
    """What it says of a plan that `coe up` has deployed."""
    router = {"deployment_config": {"user_config": {"plan": plan.model_dump(mode="json", exclude_none=True)}}}
    return {"status": "RUNNING", "route_prefix": route, "deployments": {"router": router}}


def from_file(entry: dict[str, Any]) -> Details:
    """What it says of an application that came with a file, as those of release 0.2.0 did."""
    return {"status": "RUNNING", "route_prefix": "/", "deployed_app_config": entry, "deployments": {}}


def project(folder: Path, name: str = "", route: str = "/") -> coe.Project:
    write_quick_starter(folder)
    text = (folder / "coe.yaml").read_text().removeprefix(f"name: {folder.name}\n")
    named = f"name: {name}\n" if name else ""
    (folder / "coe.yaml").write_text(f"{named}{text}\nservice: {{route_prefix: {route}}}\n")
    return coe.open(folder)


def plan(name: str, *models: str) -> Plan:
    """A plan of this name, whose models have these fingerprints (letters)."""
    found = aws_plan()
    members = [
        m.model_copy(update={"sha256": s * 64, "model": "nets:own"})
        for m, s in zip(found.pool.members, models, strict=False)
    ]
    pool = found.pool.model_copy(update={"members": (*members, *found.pool.members[len(members) :])})
    return found.model_copy(update={"name": name, "pool": pool})


def place(found: coe.Project) -> str:
    """The application that the project deploys there, or the message of the refusal."""
    try:
        identity = resolve_service(found, Intent("deploy"))
        return find_place(found, identity, CLUSTER, found.file.service.route_prefix, replace=False).name
    except (Unavailable, InvalidInput) as error:
        return str(error)


def test_a_project_has_a_place_beside_others(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    found = project(tmp_path / "shop")
    serving(monkeypatch, hello=stranger(), second=cascade(plan("second"), "/second"), by_handle=stranger(None))
    assert place(found) == "shop"


def test_where_its_route_or_name_is_taken_the_message_has_the_line_to_write(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    found = project(tmp_path / "shop")
    serving(monkeypatch, first=cascade(plan("first")))
    told = place(found)
    for part in (
        "serves the project first, and it already uses the route /",
        "write in coe.yaml: `service: {route_prefix: /shop}`",
        "write `name: first` there",
        f"coe up --replace --address {CLUSTER}",
    ):
        assert part in told
    assert place(project(tmp_path / "second/shop", route="/shop")) == "shop", "the line works"
    serving(monkeypatch, shop=stranger())
    assert "the application shop, and it is also named shop" in place(found)
    assert "write in coe.yaml: `name: shop-2`" in place(found)
    assert place(project(tmp_path / "third/shop", "shop-2")) == "shop-2"


def test_a_route_must_be_a_path(tmp_path: Path) -> None:
    for number, wrong in enumerate(("shop", "/shop/", "//", "/a b")):
        with pytest.raises(InvalidInput, match="service.route_prefix"):
            project(tmp_path / str(number), route=f"'{wrong}'")
    assert project(tmp_path / "right", route="/teams/shop-2").file.service.route_prefix == "/teams/shop-2"


def plan_with(name: str, model: Member, /, **changes: object) -> Plan:
    """A plan of this name, with one further model."""
    found = plan(name)
    pool = found.pool.model_copy(update={"members": (*found.pool.members, model.model_copy(update=changes))})
    return found.model_copy(update={"pool": pool})


@pytest.mark.parametrize(
    ("name", "served_name", "changes", "is_ours"),
    [
        pytest.param("", "shop", {}, True, id="again"),
        pytest.param("", "laptop-folder", {}, False, id="a copy elsewhere"),
        pytest.param("", "laptop-folder", {"sha256": "0" * 64}, False, id="other models"),
        pytest.param("", "laptop-folder", {"model": "distilbert/sst2"}, False, id="a model of a hub"),
        pytest.param("", "laptop-folder", {"model": "", "weights": "s3://m/w.onnx"}, False, id="a model in a bucket"),
        pytest.param("", "shop", {"sha256": "0" * 64}, False, id="a new version from another folder"),
        pytest.param("", "shop", {"sha256": "0" * 64, "name": "theirs"}, False, id="a folder of that name"),
        pytest.param("tickets", "tickets", {"sha256": "0" * 64, "name": "old"}, True, id="by name, all models new"),
        pytest.param("tickets", "shop", {}, False, id="a named copy"),
    ],
)
def test_a_project_is_known_by_its_name_and_without_one_by_its_models(
    tmp_path, monkeypatch, name, served_name, changes, is_ours
) -> None:
    found = project(tmp_path / "shop", name)
    found.file = found.file.model_copy(update={"models": {"mine": found.file.models["large"]}})
    model = member_from("mine", found.file.models["mine"], found.folder)
    served = plan_with(served_name, model, **{"sha256": fingerprint(model, found.folder)} | changes)

    for details in (cascade(served), from_file({"args": {"plan": served.model_dump(mode="json")}})):
        serving(monkeypatch, coe=details)
        assert (place(found) == "coe") == is_ours, "it goes on under the name that it has there"


@pytest.mark.parametrize(
    ("name", "taken", "expected"), [("", "hello", "default"), ("", "default", "shop"), ("a", "b", "a")]
)
def test_serve_run_takes_rays_default_name_if_it_is_free_and_the_project_has_none(
    tmp_path, monkeypatch, name, taken, expected
):
    serving(monkeypatch, **{taken: stranger()})

    identity = resolve_service(project(tmp_path / "shop", name), Intent("deploy", is_serve_run=True))

    assert identity.service.application == expected


def test_a_gateway_is_known_by_its_folder_or_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    first, second = (gateway(tmp_path / name, "http://127.0.0.1:9") for name in ("first", "second"))
    entry = serve_entry(gateway_config(first), "coe")
    live = entry["deployments"][0]["user_config"]
    environment = {"runtime_env": {"env_vars": {FOLDER_ENV: str(tmp_path / "first"), RELEASE_ENV: "0.3.0"}}}
    deployments = {"gateway": {"deployment_config": {"user_config": live, "ray_actor_options": environment}}}
    serving(monkeypatch, coe={**stranger("/"), "deployments": deployments})
    assert place(first) == "coe"
    assert "the project first" in place(second)

    state = RunningService(url="u", address="a:1", where="gateway", owns_cluster=False)
    first.cache.folder.mkdir()
    files.write(first.cache.path(STATE), state)
    (tmp_path / "first").rename(tmp_path / "moved")
    assert place(coe.open(tmp_path / "moved")) == "coe"
    assert "the project first" in place(second)


def test_the_remedy_avoids_every_name_and_route_in_use(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    serving(monkeypatch, shop=stranger("/"), **{"shop-2": stranger("/other")})

    message = place(project(tmp_path / "shop"))

    assert "`name: shop-3` and `service: {route_prefix: /shop-3}`" in message
    assert place(project(tmp_path / "copy", "shop-3", route="/shop-3")) == "shop-3"


def test_up_ends_only_what_has_its_place_and_only_with_replace(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    found, steps = gateway(tmp_path, "http://127.0.0.1:9"), list[object]()
    serving(monkeypatch, hello=stranger("/"), other=stranger("/other"))
    monkeypatch.setattr(service, "head", lambda: "")
    monkeypatch.setattr(routes_deployment, "connected", lambda _: nullcontext())
    monkeypatch.setattr(applications, "end", steps.append)
    monkeypatch.setattr(routes_deployment, "change_to", lambda *_: steps.append("deploy"))
    with pytest.raises(Unavailable, match="the application hello, and it already uses the route /"):
        kind_of(found).up(address=CLUSTER)
    assert not steps
    kind_of(found).up(address=CLUSTER, replace=True)
    assert steps == ["hello", "deploy"]


def test_serve_starts_anew_for_another_address_unless_others_use_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    found, steps = gateway(tmp_path, "http://127.0.0.1:9"), list[str]()
    monkeypatch.setattr(service, "head", lambda: "")
    monkeypatch.setattr(applications, "end_serve", lambda: steps.append("end Serve"))
    monkeypatch.setattr(routes_deployment, "connected", lambda _: nullcontext())
    monkeypatch.setattr(routes_deployment, "change_to", lambda *_: steps.append("deploy"))
    serving(monkeypatch, host="0.0.0.0", by_hand=stranger())
    with pytest.raises(
        Unavailable, match=r"listens on 0.0.0.0:8123, not on 127.0.0.1:8123.* stop the application by_hand"
    ):
        kind_of(found).up(address="a:1")
    serving(monkeypatch, host="0.0.0.0")
    kind_of(found).up(address="a:1")
    serving(monkeypatch, by_hand=stranger())
    kind_of(found).up(address="a:1")
    assert steps == ["end Serve", "deploy", "deploy"]


def test_beside_others_a_project_adopts_the_port_unless_it_states_one(tmp_path, monkeypatch) -> None:
    found = project(tmp_path / "shop")
    config = serve_config(aws_plan(), ledger_dir=None, name="shop")
    notes = []
    monkeypatch.setattr(service, "head", lambda: "")
    serving(monkeypatch, host="localhost", port=9001, hello=stranger())

    join_serve(found, config, CLUSTER, replace=False, notify=notes.append)
    assert "listens on localhost:9001" in notes[0]
    assert service_of(config, CLUSTER, "cluster", owns_cluster=False).url == "http://localhost:9001"

    stated = gateway(tmp_path / "chats", "http://127.0.0.1:9", 8000)
    with pytest.raises(Unavailable, match=r"set `service: \{port: 9001\}`"):
        join_serve(stated, config, CLUSTER, replace=False, notify=notes.append)


def test_without_a_proxy_classifiers_have_a_handle_and_gateways_are_refused(tmp_path, monkeypatch) -> None:
    found = project(tmp_path / "shop")
    config = serve_config(aws_plan(), ledger_dir=None, name="shop")
    monkeypatch.setattr(service, "head", lambda: "")
    serving(monkeypatch, host="0.0.0.0", hello=stranger())
    applications.serve_details()["proxy_location"] = "Disabled"

    join_serve(found, config, CLUSTER, replace=False, notify=print)
    assert 'get_app_handle("shop")' in str(service_of(config, CLUSTER, "cluster", owns_cluster=False))
    with pytest.raises(Unavailable, match="has no HTTP proxy"):
        join_serve(found, config, CLUSTER, replace=False, notify=print, needs_http=True)


def test_down_ends_only_the_projects_own_application(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    found, ended = project(tmp_path / "shop"), list[str]()
    found.cache.folder.mkdir()
    monkeypatch.setattr("coe.serving.cluster.connection.connected", lambda _: nullcontext())
    monkeypatch.setattr(service, "fetch_ledger", lambda *_: None)
    monkeypatch.setattr("ray.nodes", list)
    monkeypatch.setattr(applications, "end", lambda name: ended.append(name) or True)

    def is_ended(**served: Details) -> bool:
        state = RunningService(url="u", address=CLUSTER, where="cluster", owns_cluster=False, application="shop")
        files.write(found.cache.path(STATE), state)
        files.write(found.cache.path(SERVED), plan("shop", "a"))
        serving(monkeypatch, **served)
        return down(found)

    assert not is_ended(second=cascade(plan("second-shop", "b")), hello=stranger())
    assert is_ended(shop=cascade(plan("shop", "a"), "/shop"), second=cascade(plan("second-shop", "b")))
    with pytest.raises(InvalidInput, match="coe down --name coe"):
        is_ended(coe=cascade(plan("second-shop", "a")))
    assert ended == ["shop"]
