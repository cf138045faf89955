"""A failed check ends `serve run` as it ends `coe up`, against a stand-in cluster."""

import pytest

import coe
from coe.deploy.up import deployment, verification
from tests.journeys.commands import attempt
from tests.project.test_rollback import ADDRESS, checked, cluster, numbers, served_notes, shop  # noqa: F401

# ruff: noqa: F811

pytestmark = pytest.mark.slow


@pytest.fixture
def failing_model(shop, monkeypatch):
    """Change the project, and make one of its deployed models fail on the test query."""
    (shop / "notes.txt").write_text("broken")
    monkeypatch.setattr(verification, "faults", lambda *_: {"small": "KeyError: 'age'"})


@pytest.fixture
def absent_application(shop, monkeypatch):
    """Change the project, and stop an application that its plan calls."""
    (shop / "notes.txt").write_text("new")
    monkeypatch.setattr(deployment, "absent_applications", lambda _: ["the application 'large' is not running"])


@pytest.mark.usefixtures("cluster", "failing_model")
def test_a_failed_test_query_ends_coe_up(shop):
    result = attempt(shop, "up", *ADDRESS)

    assert result.exit_code == 1
    assert "on a row of the data. Fix the error, then run: coe up" in " ".join(result.error.split())


@pytest.mark.usefixtures("failing_model")
def test_a_failed_test_query_ends_serve_run_but_not_the_service_that_it_updated(shop, cluster):
    releases = numbers(shop)

    with pytest.raises(coe.Unavailable, match=r"small raised KeyError: 'age' .* then deploy it again"):
        cluster.serve_run(coe.open(shop))

    assert served_notes(cluster) == "broken"
    assert numbers(shop) == releases


@pytest.mark.usefixtures("failing_model")
def test_a_new_application_that_fails_its_test_query_is_removed(shop, cluster):
    cluster.start_over()

    with pytest.raises(coe.Unavailable, match="small raised"):
        cluster.serve_run(coe.open(shop))

    assert not cluster.running


@pytest.mark.usefixtures("absent_application")
def test_only_a_config_file_goes_on_without_an_application_that_the_plan_calls(shop, cluster):
    with pytest.raises(coe.Unavailable, match="'large' is not running"):
        cluster.serve_run(coe.open(shop))
    assert served_notes(cluster) != "new"

    cluster.serve_deploy(coe.open(shop))
    assert served_notes(cluster) == "new"
