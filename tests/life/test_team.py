"""Histories of several services. `Team` checks its law around every command."""

import pytest

from tests.life.machine import explore
from tests.life.team import Team

pytestmark = pytest.mark.slow


@pytest.fixture
def team(world):
    team = Team(world)
    yield team
    team.teardown()


def test_random_histories(world):
    explore(world, histories=2, steps=6, first_seed=0, machine=Team)


@pytest.mark.parametrize("other", ["staging", "abroad"])
def test_production_rolls_back_to_its_own_release_and_has_its_own_bill(team, other):
    team.start(has_name=True, only=("production", other))
    team.serve_run("production", 0)

    team.roll_back("production", 0)

    team.query_and_report(other, 0)
    team.query_and_report("production", 0)


def test_a_rollback_on_one_cluster_does_not_pin_the_other_through_the_store(team):
    team.start(has_name=True, only=("abroad",))
    team.clone("production", 0)
    team.serve_run("production", 1)
    team.serve_run("production", 1)

    team.roll_back("production", 1)

    team.up("abroad", 0, resumes=False)


def test_serve_run_on_a_replaced_head_keeps_the_pin(team):
    team.start(has_name=True, only=("production",))
    team.serve_run("production", 0)
    team.roll_back("production", 0)

    team.replace_head("production", 0, keeps_address=False, is_reversed=False)

    assert team.services["production"].versions == ["version 1"]


def test_coe_up_keeps_the_route_of_serve_run(team):
    team.start(has_name=True, only=("production", "desk"))

    team.up("production", 0, resumes=False)


def test_a_renamed_folder_updates_its_service_and_other_clones_still_find_that(team):
    team.start(has_name=False, only=("production",))
    team.clone("production", 0)
    team.rename_folder("production")

    team.serve_run("production", 0)

    team.roll_back("production", 1)


def test_a_fresh_clone_that_changes_all_models_updates_the_service_of_its_name(team):
    team.start(has_name=True, only=("production",))
    team.clone("production", 0)
    with (team.checkouts["shop"][-1] / "life_models.py").open("a") as file:
        file.write("# retrained\n")

    team.serve_run("production", 1)


@pytest.mark.parametrize("keeps_address", [True, False])
def test_a_stale_clone_on_a_replaced_head_loses_no_release(team, keeps_address):
    team.start(has_name=False, only=("production", "staging", "abroad"))
    team.clone("production", 0)
    team.serve_run("production", 1)
    team.rename_folder("production")

    team.replace_head("production", 0, keeps_address, is_reversed=True)

    team.roll_back("production", 1)
    assert len(team.services["production"].versions) == 2


@pytest.mark.parametrize("keeps_address", [True, False])
def test_a_service_keeps_its_releases_if_another_project_takes_its_name_on_a_new_head(team, keeps_address):
    team.start(has_name=False, only=("production", "desk"))

    team.replace_head("production", 0, keeps_address, is_reversed=True)

    team.roll_back("production", 0)


def test_after_serve_run_on_a_new_head_no_command_goes_to_that_of_coe_up(team):
    team.start(has_name=True, only=("production",))
    team.up("production", 0, resumes=False)

    team.replace_head("production", 0, keeps_address=False, is_reversed=False)

    team.query_and_report("production", 0)
    team.stop_and_start("production", 0)
