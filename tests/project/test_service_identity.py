"""Which service a command changes, and what it says about that. `tests/life/team.py` has the histories."""

import shutil
import threading

import pytest

import coe
from coe.cost.money import dollars, monthly
from coe.deploy.services import rollout
from coe.project.history import read_history
from coe.serving.cluster.cancellation import raise_if_cancelled
from tests.journeys.commands import attempt, run
from tests.project.stand_in_cluster import ADDRESS
from tests.project.test_replanning import PLANNED_S, serve
from tests.project.test_rollback import (  # noqa: F401
    change_models,
    checked,
    cluster,
    edit,
    numbers,
    release_notes,
    served_notes,
    shop,
    up,
)
from tests.project.test_service_record import clone, with_notes  # noqa: F401

# ruff: noqa: F811

pytestmark = pytest.mark.slow

SECOND = "second:6379"


def proposed(result):
    """Return the arguments of each command that an error lists."""
    return [line.partition("#")[0].split()[1:] for line in result.error.splitlines() if line.startswith("  coe ")]


def look_alike(shop, clone, **service):
    """Return a fresh clone in which all models have changed."""
    other = clone(shop)
    change_models(other)
    edit(other, service=service)
    return other


def as_of_0_10_0(*folders):
    for folder in folders:
        for index in folder.rglob("services.json"):
            index.unlink()


# --- Choosing ---------------------------------------------------------------------------------------------------------


def test_a_command_names_its_service_first_and_prices_a_second_fleet(shop, cluster):
    assert f"updating the running application shop at / on the cluster {ADDRESS}\nplan" in up(shop).stderr

    said = up(shop, "--name", "staging").stderr
    assert f"starting the application staging at /staging on the cluster {ADDRESS}" in said
    assert f"a second fleet, for about {dollars(monthly(cluster.plan).usd)} a month" in said
    assert "--rollback --name staging" in cluster.serve_run(with_notes(shop, "new"), name="staging")

    (release,) = read_history(coe.open(shop).cache, is_local=False).releases
    assert (release.application, release.cluster) == ("shop", ADDRESS)


def blue_and_green(shop, cluster):
    """Replace the project's service with two of other names, each with two releases."""
    run(shop, "down")
    for name in ("blue", "green", "blue", "green"):
        cluster.serve_run(with_notes(shop, str(len(list(cluster.folder.iterdir())))), name=name)
    return dict(cluster.running)


def test_if_nothing_decides_nothing_changes_and_each_proposed_command_works(shop, cluster):
    before = blue_and_green(shop, cluster)

    refused = attempt(shop, "up", "--rollback", "--address", ADDRESS)
    with pytest.raises(coe.InvalidInput, match="serve run .* --name green"):
        cluster.serve_run(coe.open(shop))
    assert (refused.exit_code, cluster.running) == (2, before)

    for name, arguments in zip(("blue", "green"), proposed(refused), strict=True):
        assert cluster.running[name] == before[name]
        run(shop, *arguments)
        assert cluster.running[name] != before[name]


def test_down_stops_one_service_and_staging_never_stands_in_for_production(shop, cluster):
    up(shop, "--name", "staging")

    assert "stopping the application shop at / on" in run(shop, "down").stderr
    run(shop, "down", "--address", ADDRESS)
    assert list(cluster.running) == ["staging"]

    up(shop)
    assert coe.open(shop).down(name="staging")
    assert list(cluster.running) == ["shop"]


def test_a_stopped_service_keeps_its_releases_if_another_application_takes_its_name(checked, cluster, tmp_path):
    folder = shutil.copytree(checked, tmp_path / "shop")
    cluster.serve_run(coe.open(folder))
    cluster.serve_run(coe.open(folder), name="staging", route_prefix="/staging")
    staging = cluster.running["staging"]

    run(folder, "down", "--name", "default", "--address", ADDRESS)
    desk = shutil.copytree(checked, tmp_path / "desk")
    change_models(desk)
    cluster.serve_run(coe.open(desk), route_prefix="/desk")

    cluster.serve_run(with_notes(folder, "new"))
    assert (list(cluster.running), cluster.running["staging"]) == (["staging", "default", "shop"], staging)
    assert numbers(folder) == [1, 2]


def test_up_and_down_mean_the_application_at_the_projects_route(checked, cluster, tmp_path):
    folder = shutil.copytree(checked, tmp_path / "shop")
    for name in ("production", "staging"):
        cluster.serve_run(coe.open(folder), name=name)
    staging = cluster.running["staging"]

    assert "updating the running application production at / " in release_notes(folder, "new").stderr
    run(folder, "down")
    assert cluster.running == {"staging": staging}


def test_with_two_clusters_a_plain_command_takes_the_latest_deployment_and_warns(shop, cluster, caplog):
    cluster.clusters[SECOND] = {}
    for notes in ("good", "bad"):
        run(with_notes(shop, notes).folder, "up", "--address", SECOND)
    first = dict(cluster.running)

    assert coe.open(shop).up(rollback=True).address == SECOND
    assert coe.open(shop).down()
    assert f"coe down --address {ADDRESS}" in caplog.text

    assert attempt(shop, "down").exit_code == 2
    assert cluster.clusters == {ADDRESS: first, SECOND: {}}


def test_on_a_node_of_the_other_cluster_down_stops_nothing(shop, cluster, monkeypatch):
    cluster.clusters[SECOND] = {}
    run(shop, "up", "--address", SECOND)
    monkeypatch.setattr(rollout.local_cluster, "default_address", lambda: ADDRESS)

    result = attempt(shop, "down")

    assert result.exit_code == 2
    assert [list(running) for running in cluster.clusters.values()] == [["shop"], ["shop"]]


def serve_while_unreachable(shop, cluster):
    """Run `serve run` on a second cluster while that of `coe up` does not answer."""
    first = cluster.clusters.pop(ADDRESS)
    cluster.clusters[SECOND] = {}
    cluster.serve_run(coe.open(shop), SECOND)
    cluster.clusters[ADDRESS] = first


def test_a_replaced_service_needs_its_name_and_address(shop, cluster):
    serve_while_unreachable(shop, cluster)

    run(shop, "down")
    assert list(cluster.running) == ["shop"]

    run(shop, "down", "--name", "shop", "--address", ADDRESS)
    assert not cluster.running


def test_with_two_clusters_a_change_by_name_needs_an_address(shop, cluster):
    cluster.clusters[SECOND] = {}
    run(shop, "up", "--address", SECOND)

    assert len(proposed(attempt(shop, "up", "--rollback", "--name", "shop"))) == 2
    first, _ = proposed(attempt(shop, "down", "--name", "shop"))
    run(shop, *first)

    assert [list(running) for running in cluster.clusters.values()] == [[], ["shop"]]


def test_ray_address_keeps_down_from_stopping_the_service_of_another_cluster(shop, cluster, clone, monkeypatch):
    cluster.clusters[SECOND] = {}
    cluster.serve_run(coe.open(clone(shop)), SECOND)
    monkeypatch.setenv("RAY_ADDRESS", SECOND)

    assert f"coe down --name default --address {SECOND}" in run(shop, "down").stderr
    assert all(cluster.clusters.values())


def test_down_follows_ray_address_although_the_last_up_has_overridden_it(shop, cluster, monkeypatch):
    cluster.clusters[SECOND] = {}
    monkeypatch.setenv("RAY_ADDRESS", ADDRESS)
    run(shop, "up", "--address", SECOND)

    assert [coe.open(shop).down() for _ in range(2)] == [True, False]

    remaining = [address for address, running in cluster.clusters.items() if running]
    assert remaining == [SECOND]


def test_a_local_trial_leaves_the_clusters_service_running(shop, cluster, monkeypatch, caplog):
    monkeypatch.setattr(rollout.local_cluster, "up", lambda *_: None)

    rollout._started(coe.open(shop), coe.cost.machines.laptop(), print)

    assert f"coe down --name shop --address {ADDRESS}" in caplog.text
    assert list(cluster.running) == ["shop"]


@pytest.mark.parametrize("command", ["report", "down", "check", "bench", "up --rollback"])
def test_a_misspelled_name_is_rejected(shop, cluster, command):
    result = attempt(shop, *command.split(), "--name", "stagin")

    assert (result.exit_code, list(cluster.running)) == (2, ["shop"])
    assert "use shop" in result.error


def test_a_fresh_clone_with_one_of_the_served_models_updates_the_service(shop, cluster, clone):
    assert "updating the running application shop" in cluster.serve_run(with_notes(clone(shop), "new"))


@pytest.mark.parametrize("command", ["serve run", "up", "up --rollback"])
def test_a_namesake_with_other_models_changes_nothing(shop, cluster, clone, command):
    other = look_alike(shop, clone)
    before = dict(cluster.running)

    if command == "serve run":
        with pytest.raises(coe.InvalidInput, match="another folder has deployed the similar application shop"):
            cluster.serve_run(coe.open(other))
    else:
        assert "write `name: shop`" in attempt(other, *command.split(), "--address", ADDRESS).error

    assert cluster.running == before


@pytest.mark.parametrize(("name", "applications"), [("shop", ["shop"]), ("shop-2", ["shop", "shop-2"])])
def test_each_name_that_a_namesake_is_offered_works(shop, cluster, clone, name, applications):
    other = look_alike(shop, clone)
    before = cluster.plan
    assert f"`name: {name}`" in attempt(other, "up", "--address", ADDRESS).error

    edit(other, name=name)
    cluster.serve_run(coe.open(other))

    assert list(cluster.running) == applications
    assert (cluster.plan.pool == before.pool) == (name != "shop")


def test_a_namesake_updates_the_application_that_it_names_and_continues_its_releases(shop, cluster, clone):
    other = look_alike(shop, clone)

    up(other, "--name", "shop")

    assert (list(cluster.running), numbers(other)) == (["shop"], [1, 2])


@pytest.mark.parametrize("difference", ["flag", "key"])
def test_a_namesake_with_another_route_starts_beside_the_service(shop, cluster, clone, difference):
    other = look_alike(shop, clone, **({"route_prefix": "/other"} if difference == "key" else {}))
    before = cluster.running["shop"]

    said = cluster.serve_run(coe.open(other), route_prefix="/other" if difference == "flag" else None)

    assert (list(cluster.running), cluster.running["shop"]) == (["shop", "default"], before)
    assert "second fleet" in said


def test_up_in_a_copy_does_not_replace_the_original(shop, cluster):
    before = dict(cluster.running)

    refused = attempt(shutil.copytree(shop, shop.with_name("trial")), "up", "--address", ADDRESS)

    assert "Otherwise write `name: trial`" in refused.error
    assert cluster.running == before


def test_two_similar_projects_that_run_side_by_side_each_update_their_own(shop, cluster, clone):
    other = look_alike(shop, clone)
    cluster.serve_run(coe.open(other), name="default")
    before = cluster.running["shop"]

    assert "updating the running application default" in cluster.serve_run(with_notes(clone(other), "new"))
    assert cluster.running["shop"] == before


def test_serve_run_starts_a_copied_folder_beside_the_original(shop, cluster):
    said = cluster.serve_run(coe.open(shutil.copytree(shop, shop.with_name("trial"))), route_prefix="/trial")

    assert len(cluster.running) == 2
    assert f"shop instead, use: serve run coe.serve:app --address {ADDRESS} --name shop --non-blocking" in said


@pytest.mark.parametrize("keys", [{}, {"name": "trial"}])
def test_up_in_a_copy_with_another_route_leaves_the_original_alone(shop, cluster, keys):
    trial = shutil.copytree(shop, shop.with_name("trial"))
    edit(trial, **keys, service={"route_prefix": "/trial"})

    up(trial)

    assert {name: entry["route_prefix"] for name, entry in cluster.running.items()} == {"shop": "/", "trial": "/trial"}


def test_up_in_a_copy_moves_the_original_that_it_names(shop, cluster):
    trial = shutil.copytree(shop, shop.with_name("trial"))
    edit(trial, service={"route_prefix": "/trial"})

    assert "moving it from / to /trial" in up(trial, "--name", "shop").stderr
    assert {name: entry["route_prefix"] for name, entry in cluster.running.items()} == {"shop": "/trial"}


def test_an_additional_service_has_its_own_part_of_the_store(shop, cluster, tmp_path):
    edit(shop, service={"ledger": {"parquet": str(tmp_path / "store")}})
    up(shop)
    up(shop, "--name", "staging")

    places = [entry["args"]["ledger"]["parquet"] for entry in cluster.running.values()]
    assert places == [str(tmp_path / "store"), str(tmp_path / "store/services/staging")]


# --- Earlier releases and clusters ------------------------------------------------------------------------------------


@pytest.mark.parametrize("options", [("--address", ADDRESS, "--name", "staging"), ("--address", SECOND)])
def test_a_service_of_0_10_0_keeps_its_history_if_the_next_command_starts_another(shop, cluster, options):
    release_notes(shop, "bad")
    as_of_0_10_0(shop, cluster.folder)
    cluster.clusters[SECOND] = {}

    run(with_notes(shop, "trial").folder, "up", *options)
    assert "no earlier release" in attempt(shop, "up", "--rollback", *options).error

    up(shop, "--rollback")
    assert served_notes(cluster) is None


@pytest.mark.parametrize(
    ("name", "namespace", "expected"),
    [("shop-raycluster-x7k2p", "prod", [1, 2]), ("shop-x7k2p", "prod", [1, 2]), ("shop-x7k2p", "test", [1])],
)
def test_a_kuberay_upgrade_keeps_the_history_while_the_old_cluster_still_answers(
    shop, cluster, clone, tmp_path, monkeypatch, name, namespace, expected
):
    edit(shop, service={"ledger": {"parquet": str(tmp_path / "store")}})
    monkeypatch.setenv("RAY_CLUSTER_NAME", "shop-raycluster-bb4zq")
    monkeypatch.setenv("RAY_CLUSTER_NAMESPACE", "prod")
    up(shop)

    cluster.clusters[SECOND] = {}
    monkeypatch.setenv("RAY_CLUSTER_NAME", name)
    monkeypatch.setenv("RAY_CLUSTER_NAMESPACE", namespace)
    in_pod = with_notes(clone(shop), "new")
    cluster.serve_run(in_pod, SECOND)

    assert numbers(in_pod.folder) == expected


# --- Replanning -------------------------------------------------------------------------------------------------------


def test_up_keeps_the_route_port_and_environment_until_coe_yaml_states_others(shop, cluster):
    def settings():
        up(shop)
        variables = {env["env_vars"].get("REGION") for env in cluster.args["runtime_envs"].values()}
        return cluster.running["shop"]["route_prefix"], cluster.http_options["port"], variables

    cluster.running["shop"]["route_prefix"] = "/api"
    cluster.args["runtime_envs"]["router"]["env_vars"]["REGION"] = "eu"
    cluster.http_options = {"host": "127.0.0.1", "port": 9000}
    assert settings() == ("/api", 9000, {"eu"})

    edit(shop, service={"route_prefix": "/v2", "port": 9001})
    assert settings() == ("/v2", 9001, {"eu"})

    edit(shop, service={})
    assert settings() == ("/", 8000, {"eu"})


@pytest.mark.long
def test_nothing_is_recommended_from_a_checkout_that_differs_from_the_service(shop, clone, monkeypatch):
    monkeypatch.setenv("RAY_ADDRESS", ADDRESS)
    promise = {"differs": "at most 2% from large", "p99": "5 s", "load": "100/s"}
    edit(shop, promise=promise, placement={"large": {"share": 1}})
    release_notes(shop, "current")
    serve(coe.open(shop), 2.5 * PLANNED_S)
    coe.open(shop).check()

    def is_recommended(change):
        folder = clone(shop)
        change(folder)
        return run(folder, "check", "--json").json()["replanning"]["recommended"]

    assert is_recommended(lambda _: None)
    assert not is_recommended(change_models)
    assert not is_recommended(lambda folder: with_notes(folder, "earlier"))
    assert not is_recommended(lambda folder: edit(folder, promise=promise | {"p99": "6 s"}))


# --- Waiting updates --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("command", ["rollback", "down"])
def test_another_clone_ends_an_update_that_is_waiting(shop, cluster, clone, command):
    other = coe.open(clone(shop))
    actions = {
        "rollback": lambda: other.up(address=ADDRESS, rollback=True),
        "down": lambda: other.down(address=ADDRESS, name="shop"),
    }
    second = threading.Thread(target=actions[command])

    def wait_for_nodes():
        cluster.wait = lambda: None
        second.start()
        for _ in range(600):
            raise_if_cancelled()
            second.join(0.1)

    cluster.wait = wait_for_nodes
    with pytest.raises(coe.Unavailable, match=f"ended by `coe .*{command}`"):
        with_notes(shop, "stuck").up(address=ADDRESS)
    second.join(60)

    assert not cluster.running if command == "down" else served_notes(cluster) is None
