"""The key `sites`: an edge tier before a cloud tier, from `coe.yaml` to the report."""

import asyncio
import random
import time
from contextlib import suppress
from pathlib import Path

import numpy as np
import pytest
import yaml

import coe
from coe.deploy.up.target_nodes import _check_router_site
from coe.errors import Infeasible, InvalidInput, Unavailable
from coe.ledger import LedgerReader
from coe.ledger.report.summarise import summarise
from coe.placement.simulator.virtual_clock import run_virtually
from coe.project.offers import offers_of
from coe.project.quantities import bits_per_second
from coe.router.queries import MemberReply
from coe.serving.active_plan import ActivePlan
from coe.serving.cluster.labels import NODE_TYPE_LABEL
from coe.serving.cluster.nodes import HEAD, Matching, Node
from coe.serving.router_config import RouterSettings
from coe.serving.surroundings import ModelAccess
from deployments.edge import train

SETTINGS = yaml.safe_load((Path(train.__file__).parent / "coe.yaml").read_text())
GATEWAY = SETTINGS["machines"][0]
QUERIES_PER_MONTH = 20 * 730 * 3600
ITEM_BYTES = round(1.06 * 4096) + 200
ANSWER_BYTES = round(1.06 * 40) + 200


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    folder = tmp_path_factory.mktemp("edge")
    train.write_all(folder)
    return folder


def project_with(folder, link=None, **keys):
    settings = SETTINGS | keys
    if link is not None:
        settings["sites"] = {"ingress": "store", "links": {"cloud": SETTINGS["sites"]["links"]["cloud"] | link}}
    (folder / "coe.yaml").write_text(yaml.safe_dump({key: value for key, value in settings.items() if value}))
    return coe.open(folder)


def sites_of(plan):
    return {p.member: plan.offer(p.node_type).site for p in plan.placements} | {
        "router": plan.offer(plan.router.node_type).site
    }


@pytest.mark.parametrize(
    ("text", "expected"),
    [("100 Mbit/s", 1e8), ("1 Gbps", 1e9), ("12.5 MB/s", 1e8), ("500kb/s", 5e5), ("2 mbps", 2e6), ("9600 bit/s", 9600)],
)
def test_bandwidths_are_read_in_bits_or_bytes(text, expected):
    assert bits_per_second(text) == pytest.approx(expected)


@pytest.mark.parametrize("value", [100, "100", "100 M", "0 Mbit/s", "-1 Gbps", "1e999 Gbps", "fast", None])
def test_a_bandwidth_needs_a_unit_and_an_amount(value):
    with pytest.raises(ValueError, match="100 Mbit/s"):
        bits_per_second(value)


def test_any_text_is_a_positive_bandwidth_or_refused():
    rng = random.Random(0)
    pieces = ["1", "0", ".5", "e3", " ", "M", "g", "bit", "B", "/s", "ps", "yte", "-", "\n"]
    for _ in range(3000):
        with suppress(ValueError):
            assert 0 < bits_per_second("".join(rng.choices(pieces, k=rng.randrange(6)))) < np.inf


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"machines": [{"aws/m6i.xlarge": {"site": "clod"}}]}, "did you mean 'cloud'"),
        ({"machines": ["aws/m6i.xlarge", "gcp/g2-standard-4"]}, "must be in one cloud region"),
        (
            {"sites": {"ingress": "store", "links": {name: {"round_trip": "9 ms"} for name in ("ohio", "paris")}}},
            r"write `\{aws/m6i.xlarge: \{site: ohio\}\}`",
        ),
        ({"sites": {"ingress": "store", "links": {"store": {"round_trip": "9 ms"}}}}, "is the ingress"),
    ],
)
def test_unclear_sites_are_refused(tmp_path, keys, message):
    with pytest.raises(InvalidInput, match=message):
        offers_of(project_with(tmp_path, **keys).file, "coe.yaml")


@pytest.mark.slow
class TestPlans:
    def test_the_ensemble_stays_at_the_edge_and_the_baseline_moves_to_the_cloud(self, folder):
        check = project_with(folder).check()
        plan = check.plan

        assert sites_of(plan) == dict.fromkeys(["network", "linear", "bayes", "router"], "store") | {"large": "cloud"}
        gigabytes = QUERIES_PER_MONTH * plan.stats.reach[1] * (ITEM_BYTES + ANSWER_BYTES) / 1e9
        assert coe.monthly(plan).usd == pytest.approx(730 * (0.02 + 0.192) + 2 * gigabytes)

        transfer = check.as_dict()["transfer_per_month"]
        assert transfer["crossed_bytes"] == pytest.approx(1e9 * gigabytes)
        assert transfer["avoided_usd"] == pytest.approx(2 * gigabytes * (1 / plan.stats.reach[1] - 1))
        assert "times less than sending every query" in str(check)
        assert check.cheaper_types.usd_per_month > 2 * gigabytes + 730 * (0.02 + 0.1)  # It is behind the link, too.

    def test_on_a_free_link_the_routers_move_to_the_cloud_and_have_less_time(self, folder):
        plan = project_with(folder, {"usd_per_gb": 0, "bandwidth": "1 Gbit/s"}, cascade=["large"]).plan()

        assert set(sites_of(plan).values()) == {"cloud"}
        assert plan.workload.latency_s == pytest.approx(0.5 - 0.04, abs=0.002)
        assert plan.baseline.cost.usd_per_hour_allocation == pytest.approx(0.192)

    def test_without_an_edge_machine_every_query_pays_for_the_link(self, folder):
        plan = project_with(folder, machines=["aws/m6i.xlarge"], cascade=["large"]).plan()

        sites = plan.workload.sites
        gigabytes = QUERIES_PER_MONTH * (sites.bytes_per_request + ANSWER_BYTES) / 1e9
        assert coe.monthly(plan).usd == pytest.approx(730 * 0.192 + 2 * gigabytes)

    def test_a_narrow_link_leaves_only_the_cascade(self, folder):
        plan = project_with(folder, {"usd_per_gb": 0, "bandwidth": "1 Mbit/s"}).plan()

        assert sites_of(plan)["router"] == "store"
        assert plan.baseline is None or plan.baseline.member != "large"

    def test_a_link_that_is_too_slow_leaves_no_plan(self, folder):
        with pytest.raises(Infeasible):
            project_with(folder, {"round_trip": "600 ms"}).plan()

    def test_an_autoscaled_month_includes_the_link(self, folder):
        promise = SETTINGS["promise"] | {"load": {"mean": "10/s", "peak": "20/s"}}
        plan = project_with(folder, promise=promise, service={"scaling": True}).plan()

        gigabytes = QUERIES_PER_MONTH / 2 * plan.stats.reach[1] * (ITEM_BYTES + ANSWER_BYTES) / 1e9
        assert coe.monthly(plan).usd == pytest.approx(730 * (0.02 + 0.192) + 2 * gigabytes, rel=0.01)

    def test_a_site_without_links_keeps_its_plan_and_gets_a_warning(self, folder):
        plain = project_with(folder, sites=None).plan()
        check = project_with(folder, sites=None, machines=[GATEWAY, {"aws/m6i.xlarge": {"site": "cloud"}}]).check()

        assert (check.plan.placements, check.plan.cost) == (plain.placements, plain.cost)
        assert "`site` has no effect without links" in str(check)

    def test_a_head_at_the_wrong_site_is_refused(self, folder):
        plan = project_with(folder).plan()

        def cluster(head):
            types = ("gateway", "m6i.xlarge")
            resources = {name: {"CPU": 4} | ({HEAD: 1} if name == head else {}) for name in types}
            return Matching(plan, [Node(name, name, {NODE_TYPE_LABEL: name}, resources[name]) for name in types])

        _check_router_site(cluster("gateway"))
        with pytest.raises(Unavailable, match="Start the head on a gateway"):
            _check_router_site(cluster("m6i.xlarge"))

    def test_the_report_bills_what_crossed_and_shows_what_did_not(self, folder, tmp_path):
        project = project_with(folder)
        plan = project.plan()
        table = project.predictions()
        started_s = time.time()

        async def call(placement, batch):
            probs = table.probs[batch[:, 0].astype(int), table.members.index(placement.member)]
            return MemberReply(probs, 0.001, placement.node_type)

        async def serve():
            loop = asyncio.get_running_loop()
            active = ActivePlan(
                plan, ModelAccess(call), RouterSettings(ledger_dir=str(tmp_path)), clock=lambda: started_s + loop.time()
            )
            answers = [await active.predict({f"q{row}": np.array([row])}, 10.0) for row in range(400)]
            await active.close()
            return sum(answer.tier for (answer,) in answers)

        escalated = run_virtually(serve())
        report = summarise(plan, LedgerReader(tmp_path))

        per_query_usd = 2 * (ITEM_BYTES + ANSWER_BYTES) / 1e9
        assert sum(row.usd_fees for row in report.calls) == pytest.approx(escalated * per_query_usd)
        assert report.transfer.avoided_usd == pytest.approx((400 - escalated) * per_query_usd)
        assert any("stay at store" in sentence for sentence in report.verdict)


@pytest.mark.long
@pytest.mark.serving
def test_the_example_on_two_nodes_sends_the_reported_bytes():
    from tests.faults.slow_link import why_not
    from tests.support.service.edge_link import measure

    if reason := why_not():
        pytest.skip(f"needs a network namespace: {reason}")
    cascade, alone = measure(seconds=20)

    assert all(row["answered"] == row["queries"] for row in (cascade, alone))
    assert cascade["kB of queries"] < alone["kB of queries"] / 3
    assert alone["kB in the report"] == pytest.approx(alone["kB of queries"], rel=0.2)
