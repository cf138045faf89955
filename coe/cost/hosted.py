"""The list price of a hosted model, which belongs to a model at a seller.

The same open model costs one price at DeepSeek, another at Together, and by the hour on a server of one's own:

>>> listed_price("deepseek-r1", ["https://api.deepseek.com/v1"]).usd_per_million_prompt_tokens
0.55
>>> listed_price("deepseek-r1", ["http://localhost:11434/v1"])          # nobody can know the price there
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from functools import cache
from urllib.parse import urlsplit

from coe.cost.machines import price_list
from coe.errors import InvalidInput, Problem
from coe.types import ApiPrice

ADDRESSES = {
    "openai": "https://api.openai.com/v1",
    "anthropic": "https://api.anthropic.com/v1",
    "deepseek": "https://api.deepseek.com/v1",
    "gemini": "https://generativelanguage.googleapis.com/v1beta/openai",
    "groq": "https://api.groq.com/openai/v1",
    "mistral": "https://api.mistral.ai/v1",
    "openrouter": "https://openrouter.ai/api/v1",
    "together": "https://api.together.xyz/v1",
    "xai": "https://api.x.ai/v1",
    "ollama": "http://localhost:11434/v1",
    "vllm": "http://localhost:8000/v1",
}
"""Services that speak OpenAI's protocol, and their addresses."""
SELLERS = {
    ".openai.azure.com": "azure",
    ".services.ai.azure.com": "azure",
    ".cognitiveservices.azure.com": "azure",
    ".api.openai.com": "openai",  # eu.api.openai.com and other regions
    ".together.ai": "together_ai",
    **{
        f".{urlsplit(address).hostname}": {"together": "together_ai"}.get(name, name)
        for name, address in ADDRESSES.items()
        if address.startswith("https:")
    },
}
"""End of a host's name -> the provider in the price list."""
UNPUBLISHED = ("openai", "anthropic", "gemini", "xai")
"""Providers who publish no weights of the models that the list has of them, so whoever answers for one buys from them."""

_MOVES = re.compile(r"(^|-)latest(-|$)")


def moves_on(model: str) -> bool:
    """True for a name that goes to each newer model, such as ``mistral-large-latest``, so that an old price is another's."""
    return bool(_MOVES.search(model))


def listed_price(model: str, addresses: Sequence[str]) -> ApiPrice | None:
    """The price of a model that is asked at these addresses, in the dated list that ships; None where the list cannot know it.

    An address that belongs to no seller may be a company's own proxy, or a server of one's own. A model without published weights
    costs its provider's price there; any other model has none.
    """
    sellers = {_seller(address) for address in addresses}
    entries = _entries(model)
    if None in sellers or not sellers:
        return next((entry for entry in entries if entry.provider in UNPUBLISHED), None)
    return next((entry for entry in entries if {entry.provider} == sellers), None)


def last_day(model: str, addresses: Sequence[str]) -> str | None:
    """The day on which the seller at these addresses switches the model off; None where that is not known."""
    sold = None if None in map(_seller, addresses) else listed_price(model, addresses)
    return None if sold is None else sold.ends


def publisher_of(model: str) -> str | None:
    """The provider in `UNPUBLISHED` that makes a model; None for any other model."""
    return next((entry.provider for entry in _entries(model) if entry.provider in UNPUBLISHED), None)


def is_listed(model: str) -> bool:
    """True where any seller in the list has a model of that name."""
    return bool(_entries(model))


def no_price(model: str) -> str:
    """The rule that a model without a listed price at its address breaks, for a message."""
    if sellers := " and ".join(sorted(entry.provider for entry in _entries(model))):
        return f"has no price for this base URL; the built-in price list has prices only for {sellers}"
    return "has no price, and is not in the built-in price list"


def refuse_half_price(where: str, price: Mapping[str, object]) -> None:
    """Raise `InvalidInput` for a stated price of prompts without that of replies, or the reverse: these would count as free."""
    prompt, completion = "usd_per_million_prompt_tokens", "usd_per_million_completion_tokens"
    if (prompt in price) != (completion in price):
        given, lacking = (prompt, completion) if prompt in price else (completion, prompt)
        rule, remedy = f"{given} alone is an incomplete price", f"add {lacking}, which may be 0"
        raise InvalidInput(Problem(where, rule, remedy=remedy))


def _entries(model: str) -> Sequence[ApiPrice]:
    return _by_model().get(model, ())


@cache
def _by_model() -> Mapping[str, Sequence[ApiPrice]]:
    found: dict[str, list[ApiPrice]] = {}
    for api in price_list().apis:
        found.setdefault(api.model, []).append(api)
    return found


def _seller(address: str) -> str | None:
    host = f".{(urlsplit(address).hostname or '').lower()}"
    return next((provider for end, provider in SELLERS.items() if host.endswith(end)), None)
