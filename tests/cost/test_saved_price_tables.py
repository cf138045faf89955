"""Price tables that a spreadsheet has saved again give the same prices."""

import pytest

from coe.cost.sources import import_prices
from coe.cost.sources.options import PriceOptions
from coe.cost.sources.spreadsheets import parse_number
from coe.errors import InvalidInput

HEADER = "InstanceType,AcceleratorName,AcceleratorCount,vCPUs,MemoryGiB,Price,SpotPrice,Region\n"
ROWS = "gpu-one,L4,1,4,16,1.006,0.35,west\nbig-one,,,96,1024,12.5,,west\n"
TABLE = HEADER + ROWS
GERMAN = TABLE.replace(",", ";").replace(".", ",")


def read(tmp_path, text):
    path = tmp_path / "vms.csv"
    path.write_text(text)
    prices, _ = import_prices("skypilot", [path], PriceOptions(day="2026-11-20", providers=("aws",)))
    return {offer.node_type: (offer.usd_per_hour, offer.memory_gib) for offer in prices.offers}


@pytest.mark.parametrize(
    "text",
    [
        pytest.param(GERMAN, id="decimal-commas"),
        pytest.param(GERMAN.replace("1024", "1.024"), id="decimal-commas-and-thousands"),
        pytest.param(TABLE.replace("1024", '"1,024"'), id="thousands"),
        pytest.param(f"Prices, as of November\n\n{GERMAN}", id="title"),
        pytest.param(HEADER.upper() + ROWS, id="uppercase-header"),
        pytest.param(HEADER.replace("InstanceType", "instance_type") + ROWS, id="snake-case-header"),
        pytest.param(f"{TABLE}Total,,1,100,1040,13.506,0.35,\n", id="total"),
        pytest.param(TABLE.replace("big-one", f"{HEADER}big-one"), id="repeated-header"),
    ],
)
def test_the_prices_stay_the_same(tmp_path, text):
    assert read(tmp_path, text) == {"gpu-one": (1.006, 16), "gpu-one-spot": (0.35, 16), "big-one": (12.5, 1024)}


def test_a_spreadsheets_booleans_are_read(tmp_path):
    path = tmp_path / "lambda.csv"
    header = "instance_name,location,price,cpu,memory,gpu_count,gpu_name,gpu_memory,spot"
    path.write_text(f"{header}\none,us,0.5,4,16,0,,,FALSE\none,us,0.2,4,16,0,,,TRUE\n")

    prices, _ = import_prices("gpuhunt", [path], PriceOptions(day="2026-11-20", providers=("lambda",)))

    assert {offer.market: offer.usd_per_hour for offer in prices.offers} == {"on_demand": 0.5, "spot": 0.2}


def test_a_comma_that_could_separate_thousands_is_rejected(tmp_path):
    with pytest.raises(InvalidInput, match="vms.csv:2: Price: must use a decimal point.*'1,006'"):
        read(tmp_path, HEADER + 'gpu-one,L4,1,4,16,"1,006",,west\n')


@pytest.mark.parametrize(
    ("cell", "decimal", "expected"),
    [("0,526", None, 0.526), ("1.006", None, 1.006), ("1 234,5", None, 1234.5), ("$1,234.50", ",", 1234.5)],
)
def test_a_number_is_read_by_its_own_form_if_that_is_clear(cell, decimal, expected):
    assert parse_number(cell, decimal) == expected
