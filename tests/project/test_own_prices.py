"""The key `prices`: an imported price list for any region, and a negotiated discount."""

import pytest
import yaml

import coe
from coe.cli.main import run
from coe.cost.catalog import Catalog, find_listed
from coe.cost.machines import with_cpu_nodes
from coe.cost.money import monthly
from coe.errors import InvalidInput
from coe.project.file import read_project
from coe.project.offers import offers_of
from coe.types import Prices
from tests.project.month_case import cloud_plan, november, serve, usd
from tests.support.starter_case import write_quick_starter

FRANKFURT = "eu-central-1"
CATALOG = """\
InstanceType,AcceleratorName,AcceleratorCount,vCPUs,MemoryGiB,GpuInfo,Price,SpotPrice,Region,AvailabilityZone
g6.xlarge,L4,1,4,16,,1.0,0.30,eu-central-1,euc1-az1
g6.xlarge,L4,1,4,16,,1.0,0.35,eu-central-1,euc1-az2
c7i.large,,,2,4,,0.11,,eu-central-1,euc1-az1
c7i.xlarge,,,4,8,,0.22,,eu-central-1,euc1-az1
t4g.small,,,2,2,,0.02,,eu-central-1,euc1-az1
g6.xlarge,L4,1,4,16,,1.2,,ap-northeast-1,apne1-az1
"""


def import_prices(folder, *options):
    (folder / "vms.csv").write_text(CATALOG)
    command = ["import", "prices", "skypilot", str(folder / "vms.csv"), "--provider", "aws", "--date", "2026-11-20"]
    assert run([*command, *options, "-o", str(folder / "prices.yaml")]) == 0


def offers(folder, machines, prices="prices.yaml"):
    (folder / "coe.yaml").write_text(f"models: {{a: a.onnx}}\nmachines: {machines}\nprices: {prices}\n")
    return offers_of(read_project(folder), "coe.yaml").offers


def prices_of(offers):
    return {(offer.node_type, offer.region): offer.usd_per_hour for offer in offers}


@pytest.fixture
def frankfurt(tmp_path):
    import_prices(tmp_path, "--region", FRANKFURT)
    return tmp_path


def test_a_cloud_stands_for_its_known_types_in_the_imported_region(frankfurt):
    assert prices_of(offers(frankfurt, "aws")) == {
        ("g6.xlarge", FRANKFURT): 1.0,
        ("c7i.large", FRANKFURT): 0.11,
        ("c7i.xlarge", FRANKFURT): 0.22,
    }


@pytest.mark.parametrize("name", ["aws/t4g.small", "t4g.small", "aws/t4g.*"])
def test_a_type_that_only_the_imported_list_has_can_be_named(frankfurt, name):
    assert prices_of(offers(frankfurt, name)) == {("t4g.small", FRANKFURT): 0.02}


def test_spot_instances_cost_what_their_most_expensive_zone_does_and_get_a_regional_router(frankfurt):
    assert prices_of(offers(frankfurt, "aws/g6.xlarge-spot")) == {
        ("g6.xlarge-spot", FRANKFURT): 0.35,
        ("c7i.large", FRANKFURT): 0.11,
    }


def test_other_regions_and_clouds_keep_their_bundled_prices(frankfurt):
    found = offers(frankfurt, "[{aws/g5.xlarge: {region: us-east-1}}, gcp/e2-standard-2]")

    assert list(found) == [find_listed("aws/g5.xlarge"), find_listed("gcp/e2-standard-2")]


def test_your_price_for_a_type_that_the_list_lacks_is_in_the_imported_region(frankfurt):
    assert prices_of(offers(frankfurt, "[{aws/g5.xlarge: 1.3}]")) == {("g5.xlarge", FRANKFURT): 1.3}


def test_a_list_with_several_regions_needs_one_to_be_named(tmp_path):
    import_prices(tmp_path)

    for machines in ("aws", "aws/g6.xlarge"):
        with pytest.raises(InvalidInput, match=f"needs a region.*{{{machines}: {{region: ap-northeast-1}}}}"):
            offers(tmp_path, machines)
    assert prices_of(offers(tmp_path, "{aws: {region: ap-northeast-1}}")) == {("g6.xlarge", "ap-northeast-1"): 1.2}


@pytest.mark.parametrize(
    ("machines", "prices"),
    [
        ("{aws/g5.xlarge: {region: eu-central-1}}", "null"),
        ("{aws: {region: eu-central-1}}", "null"),
        ("{aws/g5.*: {region: eu-central-1}}", "null"),
        ("{aws/g5.xlarge-spot: {region: eu-central-1}}", "null"),
        ("{aws/g5.xlarge: {region: eu-central-1, usd_per_hour: 1, quota: 0}}", "null"),
        ("aws/g5.xlarge", "prices.yaml"),
        ("aws/g5.xlarge-spot", "prices.yaml"),
    ],
)
def test_no_other_regions_price_is_used_or_proposed(frankfurt, machines, prices):
    with pytest.raises(InvalidInput, match=f"usd_per_hour: PRICE, region: {FRANKFURT}.*--region {FRANKFURT}"):
        offers(frankfurt, machines, prices)


@pytest.mark.slow
def test_a_clusters_labeled_nodes_get_the_projects_prices(frankfurt, monkeypatch):
    labeled = Prices(offers=(find_listed("aws/g6.xlarge").model_copy(update={"quota": 3}),))
    monkeypatch.setattr("coe.serving.cluster.service.offers_of_cluster", lambda *_, **__: labeled)

    (offer,) = offers(frankfurt, "cluster", "{file: prices.yaml, discount: 10%}")

    assert (offer.region, offer.usd_per_hour, offer.quota) == (FRANKFURT, 0.9, 3)


def test_a_discount_lowers_list_prices_but_not_your_own(frankfurt):
    machines = "[aws/g6.xlarge, {aws/c7i.large: 0.05}, gcp/e2-standard-2]"

    found = offers(frankfurt, machines, "{file: prices.yaml, discount: {aws: 12%}}")

    assert [offer.usd_per_hour for offer in found] == [0.88, 0.05, find_listed("gcp/e2-standard-2").usd_per_hour]
    assert found[0].source.endswith("less a discount of 12%")


def test_a_type_that_is_added_for_the_routers_has_the_discount_too(frankfurt):
    listed = Prices(offers=offers(frankfurt, "aws/g6.xlarge", "{discount: 50%}"))

    _, added = with_cpu_nodes(listed).offers

    assert added.usd_per_hour == pytest.approx(0.5 * find_listed(f"aws/{added.node_type}").usd_per_hour)


@pytest.mark.parametrize(
    ("prices", "message"),
    [
        ("missing.yaml", "prices: must be an existing file"),
        ("vms.csv", "convert it first"),
        ("{discount: 12}", "must be a percentage"),
        ("{discount: 100%}", "must be a percentage"),
        ("{discount: {amazon: 5%}}", "must name a cloud in the price list"),
    ],
)
def test_wrong_prices_are_rejected(frankfurt, prices, message):
    with pytest.raises(InvalidInput, match=message):
        offers(frankfurt, "aws", prices)


@pytest.mark.slow
def test_the_plan_and_its_baseline_follow_the_list_and_the_discount(tmp_path):
    folder = tmp_path / "shop"
    write_quick_starter(folder)
    import_prices(folder, "--region", FRANKFURT, "--accelerator", "CPU")
    keys = yaml.safe_load((folder / "coe.yaml").read_text()) | {"machines": "aws", "monitoring": None}
    keys["promise"] |= {"load": "600/s", "p99": "2 s"}

    def plan_with(prices):
        (folder / "coe.yaml").write_text(yaml.safe_dump(keys | {"prices": prices}))
        return coe.open(folder).plan()

    listed = plan_with("prices.yaml")
    discounted = plan_with({"file": "prices.yaml", "discount": "25%"})

    assert {offer.region for offer in listed.offers} == {FRANKFURT}
    assert monthly(discounted).usd == pytest.approx(0.75 * monthly(listed).usd)
    assert monthly(discounted).single_usd == pytest.approx(0.75 * monthly(listed).single_usd)


def test_a_statement_shows_the_cost_before_the_discount(tmp_path):
    plan = cloud_plan()
    source = Catalog(discounts={"aws": 0.2}).find("aws/g4dn.xlarge").source
    discounted = tuple(offer.model_copy(update={"source": source}) for offer in plan.offers)
    serve(tmp_path, range(3), plan.model_copy(update={"offers": discounted}))

    result = november(tmp_path)

    list_usd = sum(charge.list_usd for charge in result.charges if charge.kind == "machines")
    assert usd(result, kind="machines") == pytest.approx(0.8 * list_usd)
