"""What commands say about a release on a stand-in cluster, also after that cluster is gone."""

import pytest

import coe
from coe.errors import Unavailable
from coe.project.store_entries import STATE
from coe.serving.cluster import connection
from tests.journeys.commands import attempt, run
from tests.project.test_live_guarantee import scores
from tests.project.test_rollback import checked, cluster, edit, shop, up  # noqa: F401
from tests.support.classifiers.virtual_service import VirtualService

pytestmark = pytest.mark.slow

INCOMPLETE = "only the records on this machine"


def test_the_bill_outlives_the_cluster(shop, cluster, caplog):  # noqa: F811
    service = VirtualService(coe.open(shop), speedup=1000)
    service.send(scores(50))
    service.stop()
    cluster.clusters.clear()

    def said(*command):
        caplog.clear()
        result = run(shop, *command)
        return f"{result.text} {result.stderr} {caplog.text}"

    assert "50 of 50" in said("report")
    for options in [(), ("--all",), ("--query", "q1"), ("--differing",)]:
        assert INCOMPLETE in said("report", *options), options

    stopped = said("down")
    assert "nothing was stopped" in stopped
    assert "down --name shop --address head:6379" in stopped
    assert INCOMPLETE not in said("report")


def test_a_cluster_that_answers_with_a_refusal_is_not_gone(shop, monkeypatch):  # noqa: F811
    def refuse(_address):
        raise Unavailable("authentication failed")

    monkeypatch.setattr(connection, "connected", refuse)

    assert "authentication failed" in attempt(shop, "report").error
    assert "authentication failed" in attempt(shop, "down").error
    assert coe.open(shop).cache.path(STATE).exists()


def test_messages_about_releases_state_the_live_share(shop):  # noqa: F811
    edit(shop, monitoring={"shadow": "50%"})
    assert "in shadow mode with 50% live" in up(shop).stderr
    assert run(shop, "check").stdout.startswith("Shadow mode with 50% live: ")

    edit(shop, monitoring={"shadow": "10%"})
    up(shop)
    rollback = up(shop, "--rollback").stderr
    assert rollback.index("with 90% live") < rollback.index("rolling back") < rollback.index("with 50% live")
