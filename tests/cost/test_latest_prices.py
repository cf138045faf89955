"""The latest prices: what the publishers' lists say counts from then on, and what cannot be had stays with its day."""

from __future__ import annotations

import json
import subprocess
import zipfile
from dataclasses import replace
from pathlib import Path

import pytest
from starlette.staticfiles import StaticFiles

from coe.cli.main import run
from coe.cost.machines import name_of, price_list
from coe.cost.sources import latest
from coe.cost.sources.latest import HOSTED, renewed
from coe.errors import InvalidInput
from coe.io.storage import files
from coe.types import Prices
from tests.support.threaded_server import listening

AWS = """// generated at 2027-01-19T13:23:24Z for us-east-1
var InitialOnDemandPricesAWS = map[string]map[ec2types.InstanceType]float64{
\t// us-east-1
\t"us-east-1": {
\t\t// g6 family
\t\t"g6.12xlarge": 4.601600, "g6.xlarge": 0.900000, "u7in-24tb.224xlarge": 203.000000,
\t},
}
"""
AZURE = """// generated at 2027-01-20T03:43:41Z
\tinitialOnDemandPrices["australiaeast"] = map[string]float64{
\t\t"Standard_NC4as_T4_v3":   0.684000,
\t}
\tinitialOnDemandPrices["eastus"] = map[string]float64{
\t\t"Standard_NC4as_T4_v3":   0.500000,
\t\t"Standard_NC64as_T4_v3":  0.000000,
\t}
"""
GOOGLE = {
    "prices": {
        "europe-west4": {"on_demand": {"g2-standard-4": 9.0}},
        "us-central1": {"on_demand": {"g2-standard-4": 0.71, "n1-standard-4": 0.19}, "spot": {"g2-standard-4": 0.3}},
    }
}
LITELLM = {
    "sample_spec": {"litellm_provider": "one of the providers"},
    "gpt-7": {
        "litellm_provider": "openai",
        "mode": "chat",
        "input_cost_per_token": 1e-06,
        "output_cost_per_token": 4e-06,
    },
}


@pytest.fixture
def published(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The publishers' files, as they were fetched; this user has no prices of their own yet."""
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "data"))
    price_list.cache_clear()
    (tmp_path / "zz_generated.pricing_aws.go").write_text(AWS)
    (tmp_path / "zz_generated.pricing.go").write_text(AZURE)
    (tmp_path / "initial-prices.json").write_text(json.dumps(GOOGLE))
    (tmp_path / "model_prices_and_context_window.json").write_text(json.dumps(LITELLM))
    yield tmp_path
    price_list.cache_clear()


def renew(*paths: Path | str) -> int:
    price_list.cache_clear()
    code = run(["import", "prices", "latest", "--date", "2027-02-01", *map(str, paths)])
    price_list.cache_clear()
    return code


def test_fetched_prices_count_from_then_on(published: Path) -> None:
    before = {name_of(offer): offer for offer in price_list().offers}
    hosted = {api.model for api in price_list().apis}
    assert renew(*published.glob("*.*")) == 0
    after = {name_of(offer): offer for offer in price_list().offers}
    changed = {name: (o.usd_per_hour, o.date) for name, o in after.items() if o != before[name]}
    assert changed == {
        "aws/g6.xlarge": (0.9, "2027-01-19"),
        "aws/g6.12xlarge": (4.6016, "2027-01-19"),
        "azure/NC4as-T4-v3": (0.5, "2027-01-20"),
        "gcp/g2-standard-4": (0.71, "2027-02-01"),
        "gcp/g2-standard-4-spot": (0.3, "2027-02-01"),
    }
    assert {api.model for api in price_list().apis} == hosted | {"gpt-7"}, (
        "a model that is listed no more keeps its price"
    )


def test_a_later_release_ships_newer_prices_than_those_fetched_before(published: Path) -> None:
    shipped = price_list()
    assert renew(published / "zz_generated.pricing_aws.go") == 0
    own = files.read_prices(published / "data/coe/prices.json")
    old = [offer.model_copy(update={"usd_per_hour": 99.0, "date": "2020-01-01"}) for offer in own.offers]
    files.write(published / "data/coe/prices.json", own.model_copy(update={"offers": tuple(old)}))
    price_list.cache_clear()
    assert price_list().offers == shipped.offers


def test_what_is_no_such_list_changes_nothing(published: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (published / "initial-prices.json").write_text('{"prices": []}')
    assert renew(published / "initial-prices.json") == InvalidInput.exit_code
    assert "contains no instance prices" in capsys.readouterr().err
    (published / "mine.csv").write_text("a,b")
    assert renew(published / "mine.csv") == InvalidInput.exit_code
    assert "keep the original file names: model_prices_and_context_window.json" in capsys.readouterr().err
    assert not (published / "data").exists()


def test_a_renewed_list_has_todays_models_and_keeps_the_names_of_yesterday(tmp_path: Path) -> None:
    """Names are those that the providers themselves use."""
    price = {"mode": "chat", "input_cost_per_token": 2e-6, "output_cost_per_token": 4e-6}
    listed = {
        "gpt-x": {**price, "litellm_provider": "openai", "deprecation_date": "2027-04-01"},
        "ft:gpt-x": {**price, "litellm_provider": "openai"},
        "gemini/flash-x": {**price, "litellm_provider": "gemini"},
        "azure/eu/gpt-x": {**price, "litellm_provider": "azure"},
        "bedrock.x": {**price, "litellm_provider": "bedrock"},
    }
    (tmp_path / "list.json").write_text(json.dumps(listed))
    facts = {
        "source": "s",
        "usd_per_million_prompt_tokens": 1.0,
        "usd_per_million_completion_tokens": 1.0,
        "date": "2026-11-01",
    }
    before = [("p", "m"), ("openai", "gpt-x"), ("xai", "grok-latest")]  # the last one has become another model
    known = Prices(apis=[{**facts, "provider": provider, "model": model} for provider, model in before])
    found = renewed(known, tmp_path / "list.json", HOSTED, "2026-12-01")
    assert [(api.provider, api.model, api.date) for api in found.apis] == [
        ("gemini", "flash-x", "2026-12-01"),
        ("openai", "gpt-x", "2026-12-01"),
        ("p", "m", "2026-11-01"),
    ]
    assert (found.apis[1].usd_per_million_prompt_tokens, found.apis[1].ends) == (2.0, "2027-04-01")


@pytest.fixture
def publisher(published, monkeypatch):
    """Serve the publishers' files on this machine, and fetch the hosted models' prices from there."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(published / "cache"))
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    monkeypatch.setenv("PIP_NO_INDEX", "1")

    with listening(StaticFiles(directory=published), lifespan="off") as address:
        hosted = replace(HOSTED, url=f"http://{address}/{HOSTED.file}")
        monkeypatch.setattr(latest, "LISTS", (hosted,))
        monkeypatch.setattr(latest, "HOSTED", hosted)
        yield published / HOSTED.file


def listed_models():
    return {api.model for api in price_list().apis}


def test_every_update_downloads_the_list_again(publisher):
    assert renew() == 0
    assert "gpt-7" in listed_models()

    publisher.write_text(json.dumps({"gpt-8": LITELLM["gpt-7"]}))
    assert renew() == 0
    assert "gpt-8" in listed_models()


@pytest.mark.parametrize("has_package", [True, False])
def test_a_list_that_cannot_be_downloaded_comes_from_its_package(publisher, monkeypatch, capsys, has_package):
    def download_wheel(command, **_):
        if has_package:
            folder = Path(command[command.index("-d") + 1])
            with zipfile.ZipFile(folder / "litellm-1.0-py3-none-any.whl", "w") as wheel:
                wheel.writestr("litellm/model_prices_and_context_window_backup.json", json.dumps(LITELLM))
        return subprocess.CompletedProcess(command, 0 if has_package else 1)

    publisher.unlink()
    monkeypatch.setattr(subprocess, "run", download_wheel)

    assert renew() == (0 if has_package else 1)
    assert ("gpt-7" in listed_models()) == has_package
    assert ("prices are unchanged" in capsys.readouterr().err) != has_package
