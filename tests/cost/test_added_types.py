"""`coe import prices latest --add` adds types and clouds, and a cloud in `machines` keeps to the types that can run."""

import pytest
from starlette.staticfiles import StaticFiles

from coe.cli.main import run
from coe.cost import accelerators, machines
from coe.cost.catalog import Catalog, bundled_catalog
from coe.cost.gpu_rates import RATES
from coe.cost.price_list import name_of, price_list
from coe.cost.sources import latest
from coe.errors import InvalidInput
from tests.support import factories
from tests.support.threaded_server import listening

HEADER = "InstanceType,AcceleratorName,AcceleratorCount,vCPUs,MemoryGiB,GpuInfo,Price,SpotPrice,Region,AvailabilityZone"
NO_SIZE = "\"{'Gpus': [{'MemoryInfo': {'SizeInMiB': 0}}]}\""
CATALOGS = {
    "aws": [
        "g5.xlarge,A10G,1.0,4.0,16.0,,9.9,0.41,us-east-1,use1-az1",
        "g5.xlarge,A10G,1.0,4.0,16.0,,9.9,0.45,us-east-1,use1-az2",
        "g5.xlarge,A10G,1.0,4.0,16.0,,9.9,0.9,eu-west-1,euw1-az1",
        "gr6f.4xlarge,L4,0.5,16.0,128.0,,1.066,,us-east-1,use1-az1",
        "c7g.large,,,2.0,4.0,,0.0725,0.03,us-east-1,use1-az1",
        "inf1.xlarge,Inferentia,1.0,4.0,8.0,,0.228,,us-east-1,use1-az1",
    ],
    "nebius": [f"gpu-rtx6000_1gpu-24vcpu-218gb,RTX6000,1,24,218,{NO_SIZE},1.80,,eu-north1,"],
    "newcloud": [
        "small,L4,1,8,32,,0.5,,north,",
        "large,L4,4,32,128,,2.0,,north,",
        "small,L4,1,8,32,,0.4,,south,",
        "gpu_1x_a100,A100,1,30,200,,1.0,,north,",
    ],
}


def forget_prices():
    price_list.cache_clear()
    bundled_catalog.cache_clear()


@pytest.fixture(autouse=True)
def catalogs(tmp_path, monkeypatch):
    """Serve the catalogs on this machine, for a user without prices of their own."""
    for cloud, rows in CATALOGS.items():
        (tmp_path / cloud).mkdir()
        (tmp_path / cloud / "vms.csv").write_text("\n".join([HEADER, *rows]))

    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "data"))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    monkeypatch.setattr(latest, "LISTS", ())

    forget_prices()
    with listening(StaticFiles(directory=tmp_path), lifespan="off") as address:
        monkeypatch.setattr(latest, "SKYPILOT_URL", f"http://{address}")
        yield tmp_path
    forget_prices()


def changes(*arguments):
    """Run the command, and return the offers that it has added or changed."""
    before = price_list().offers
    assert run(["import", "prices", "latest", "--date", "2027-02-01", *map(str, arguments)]) == 0

    forget_prices()
    return {name_of(offer): offer for offer in price_list().offers if offer not in before}


def selected(*entries, **options):
    return {offer.node_type: offer for offer in machines.offers(entries, **options).offers if not offer.for_routers}


def test_a_known_cloud_gets_types_and_spot_prices_of_its_most_expensive_zone(capsys):
    added = changes("--add", "aws")

    assert {name: offer.usd_per_hour for name, offer in added.items()} == {
        "aws/g5.xlarge-spot": 0.45,
        "aws/gr6f.4xlarge": 1.066,
        "aws/c7g.large": 0.0725,
        "aws/c7g.large-spot": 0.03,
    }
    assert {offer.date for offer in added.values()} == {"2027-02-01"}
    assert (added["aws/gr6f.4xlarge"].accelerator, added["aws/gr6f.4xlarge"].accelerators_per_node) == ("L4-12Q", 1)
    assert "Inferentia" in "".join(capsys.readouterr())


def test_added_types_can_be_named_but_their_cloud_does_not_select_them():
    before = selected("aws")
    changes("--add", "aws")

    assert selected("aws") == before
    assert set(selected("aws/c7g.*")) == {"c7g.large"}
    assert "g5.xlarge-spot" in selected("aws", spot=True)


@pytest.mark.parametrize(
    ("options", "prices"), [((), {"small": 0.5, "large": 2.0}), (("--region", "south"), {"small": 0.4})]
)
def test_a_new_cloud_gets_one_region_and_no_name_that_is_taken(options, prices):
    changes("--add", "newcloud", *options)

    assert {name: offer.usd_per_hour for name, offer in selected("newcloud").items()} == prices
    assert selected("lambda/gpu_1x_a100")["gpu_1x_a100"].provider == "lambda"


def test_a_downloaded_catalog_can_be_filtered(catalogs):
    assert set(changes("--add", "aws", "--market", "spot", "--accelerator", "A10G", catalogs / "aws/vms.csv")) == {
        "aws/g5.xlarge-spot"
    }


def test_the_rtx6000_of_nebius_is_the_blackwell_one():
    (offer,) = changes("--add", "nebius").values()
    assert (offer.accelerator, offer.accelerator_memory_gib) == ("RTX-PRO-6000", 96)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["latest", "--add", "aws", "--region", "eu-west-1"], "has no matching price in us-east-1"),
        (["latest", "--add", "aws", "--instance", "x*"], "has no usable price that matches the filters"),
        (["latest", "--add", "aws/g6f.large"], "must be the name of a cloud"),
        (["latest", "vms.csv"], "name its cloud with one --add"),
        (["skypilot", "vms.csv", "--add", "aws"], "needs `latest`"),
    ],
)
def test_a_failed_addition_changes_nothing(catalogs, capsys, arguments, message):
    assert run(["import", "prices", *arguments]) == InvalidInput.exit_code
    assert message in " ".join(capsys.readouterr().err.split())
    assert not (catalogs / "data").exists()


def test_nothing_is_added_if_one_catalog_cannot_be_fetched(catalogs, capsys):
    assert run(["import", "prices", "latest", "--add", "aws", "--add", "missing"]) != 0
    assert "missing/vms.csv" in capsys.readouterr().err
    assert not (catalogs / "data").exists()


def test_a_cloud_selects_neither_spot_instances_nor_virtual_gpus():
    assert {offer.market for offer in selected("aws").values()} == {"on_demand"}
    assert not any(name.startswith("g6f") for name in selected("aws", "aws/g6*", spot=True))
    assert selected("aws/g6f.*")["g6f.large"].accelerator_memory_gib == pytest.approx(2861 / 1024, abs=0.01)


def test_a_virtual_gpu_is_estimated_at_its_fraction_of_the_whole():
    whole = accelerators.accelerator("L4")
    eighth = accelerators.accelerator("NVIDIA L4-3Q", 3.0)

    assert RATES.flops_per_s(eighth, "float16") == pytest.approx(RATES.flops_per_s(whole, "float16") / 8)
    assert not RATES.is_measured(eighth, "float16")
    assert eighth.capability == whole.capability


def test_the_price_of_an_n1_alone_does_not_buy_its_t4():
    alone = factories.offer(
        "n1-standard-4", "CPU-n1", 0.19, accelerators_per_node=0, provider="gcp", region="us-central1"
    )
    catalog = Catalog([alone])

    assert catalog.find("gcp/n1-standard-4").accelerators_per_node == 0
    assert catalog.find("gcp/n1-standard-4-t4").usd_per_hour > 0.5
    assert not catalog.is_candidate(catalog.find("gcp/n1-standard-4"))


def test_an_imported_list_keeps_all_its_types_of_a_cloud_with_bundled_examples():
    offer = factories.offer("cpu-e2_2vcpu-8gb", provider="nebius", region="eu-north1")
    assert Catalog([offer]).is_candidate(offer)


def test_a_catalog_may_state_gpu_memory_in_gib(catalogs):
    row = f"1x_A100-80GB,A100-80GB,1,8,117,{NO_SIZE.replace('0', '80.0')},1.64,,north,"
    (catalogs / "newcloud/vms.csv").write_text(f"{HEADER}\n{row}")

    (offer,) = changes("--add", "newcloud").values()

    assert offer.accelerator_memory_gib == pytest.approx(80, abs=6)
