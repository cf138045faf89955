"""The list price of a hosted model, which belongs to a model at a seller."""

from __future__ import annotations

import re
from datetime import date, timedelta
from pathlib import Path

import pytest

from coe.cost.hosted import listed_price, no_price
from coe.cost.machines import price_list

ROOT = Path(__file__).parents[2]
OPENAI = "https://api.openai.com/v1"
GROQ = "https://api.groq.com/openai/v1"
TOGETHER = "https://api.together.xyz/v1"
OLLAMA = "http://localhost:11434/v1"


@pytest.mark.parametrize(
    ("model", "addresses", "seller"),
    [
        ("gpt-5.4", [OPENAI], "openai"),
        ("gpt-5.4", ["https://eu.api.openai.com/v1"], "openai"),
        ("gpt-5.4", ["https://shop.openai.azure.com/openai/v1"], "azure"),
        ("gpt-5.4", ["http://proxy.shop.example:4000/v1"], "openai"),  # only OpenAI has its weights
        ("claude-sonnet-4-5", ["http://127.0.0.1:4000/v1"], "anthropic"),
        ("deepseek-r1", ["https://api.deepseek.com/v1"], "deepseek"),
        ("openai/gpt-oss-120b", [GROQ], "groq"),
        ("openai/gpt-oss-120b", [TOGETHER], "together_ai"),
        ("openai/gpt-oss-120b", [TOGETHER, TOGETHER], "together_ai"),
    ],
)
def test_a_price_is_that_of_the_seller_at_the_address(model: str, addresses: list[str], seller: str) -> None:
    found = listed_price(model, addresses)
    assert found is not None
    assert (found.model, found.provider) == (model, seller)


@pytest.mark.parametrize(
    ("model", "addresses"),
    [
        ("deepseek-r1", [OLLAMA]),
        ("deepseek-r1", ["http://api.deepseek.com.shop.example/v1"]),
        ("deepseek-v3", ["http://vllm:8000/v1"]),
        ("codestral-latest", [OLLAMA]),
        ("openai/gpt-oss-20b", ["http://vllm:8000/v1"]),
        ("openai/gpt-oss-120b", [GROQ, TOGETHER]),  # one call may cost this or that
        ("deepseek-r1", [OPENAI]),
        ("gpt-5.4", [GROQ]),
    ],
)
def test_no_price_is_taken_from_another_seller(model: str, addresses: list[str]) -> None:
    assert listed_price(model, addresses) is None


def test_the_message_names_who_sells_the_model() -> None:
    assert no_price("openai/gpt-oss-20b").endswith("has prices only for groq and together_ai")
    assert no_price("my-own") == "has no price, and is not in the built-in price list"


def test_models_that_the_documents_name_stay_for_months() -> None:
    """Every hosted model of README, guide and examples has a price, and outlives the list by a quarter of a year."""
    pages = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md"), *(ROOT / "deployments").rglob("coe.yaml")]
    named = {
        name for page in pages for name in re.findall(r"\{openai: ((?:gpt|gemini|claude)[\w.-]+)", page.read_text())
    }
    assert {"gpt-5.5", "gpt-5.4-mini"} <= named
    newest = date.fromisoformat(max(api.date for api in price_list().apis))
    for name in named:
        found = listed_price(name, [OLLAMA])
        assert found is not None, name
        assert found.ends is None or date.fromisoformat(found.ends) > newest + timedelta(days=90), name
