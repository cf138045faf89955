"""The estimated cost of timing hosted models, known before any request."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import numpy as np
from numpy.typing import NDArray

from coe.cost.fees import hosted_model
from coe.cost.tokens import calls_usd
from coe.errors import InvalidInput, Problem
from coe.members.base import as_inputs, seen_by
from coe.types import ApiPrice, Member, Pool, Prices

BYTES_PER_TOKEN = 3.0
"""English has about four; a lower figure errs towards a high estimate."""
ASSUMED_COMPLETION = 1000
"""Completion tokens of a member that sets no max_tokens."""
SHOWN_ITEMS = 1000
MIN_RUNS = 3
WARM_UP_RUNS = 1


@dataclass(frozen=True)
class Quote:
    """The estimated price of requests to one hosted member."""

    member: str
    model: str
    requests: int
    prompt_tokens: float
    completion_tokens: int
    is_bounded: bool
    usd: float

    def __str__(self) -> str:
        """One line: requests, dollars, and the assumptions behind them."""
        completion = "max_tokens" if self.is_bounded else "assumed, since the model sets no max_tokens"
        return (
            f"{self.member}: {self.requests} requests to {self.model}, about ${self.usd:.4f} "
            f"({self.prompt_tokens:.0f} prompt tokens each, estimated from length; {self.completion_tokens} "
            f"completion tokens: {completion})"
        )


def quotes(
    pool: Pool, base_dir: Path, prices: Prices, sample: NDArray[Any], sizes: Sequence[int], runs: int
) -> tuple[Quote, ...]:
    """One quote per member that the price list sells; sends no request.

    Raises `InvalidInput` where a key is not set, and for a price by the token where the endpoint counts none.
    """
    return tuple(
        _quote(member, pool, base_dir, prices.api(model), sample, (runs + WARM_UP_RUNS) * sum(sizes))
        for member in pool.members
        if member.traits.is_api and (model := hosted_model(member, prices)) is not None
    )


def check_priceable(member: Member, price: ApiPrice) -> None:
    """Raise `InvalidInput` if a member is priced per token, but its endpoint counts none."""
    if member.options.get("count_tokens") is False and price.is_by_token:
        where, rule = f"prices: apis: {price.model}", "is priced per token, but the endpoint does not count tokens"
        remedy = "set usd_per_call, or remove count_tokens: false"
        raise InvalidInput(Problem(where, rule, remedy=remedy))


def _quote(member: Member, pool: Pool, base_dir: Path, price: ApiPrice, sample: NDArray[Any], requests: int) -> Quote:
    check_priceable(member, price)
    from coe.members.runners.openai_runner import OpenAIRunner  # imported here, for nodes that time members without it

    pool = seen_by(member, pool)
    runner = OpenAIRunner(member, pool, base_dir)
    runner.load()
    try:
        prompt = float(np.mean(runner.request_bytes(as_inputs(sample[:SHOWN_ITEMS], pool)))) / BYTES_PER_TOKEN
    finally:
        runner.close()
    most = member.options.get("max_tokens")
    completion = ASSUMED_COMPLETION if most is None else int(most)
    usd = requests * float(calls_usd(price, (prompt, completion)))
    return Quote(
        member.name,
        model=price.model,
        requests=requests,
        prompt_tokens=prompt,
        completion_tokens=completion,
        is_bounded=most is not None,
        usd=usd,
    )


def refuse_unlisted(pool: Pool, prices: Prices, source: str) -> None:
    """Refuse members that call a remote endpoint without a price in the list: every node type would call it again.

    An endpoint on the node itself (``localhost``) is a server of one's own, which is timed where it runs. Raises `InvalidInput`
    naming each; `source` is the price list's file.
    """
    problems = list(_unlisted(pool, prices, source))
    if problems:
        raise InvalidInput(problems)


def _unlisted(pool: Pool, prices: Prices, source: str) -> Iterator[Problem]:
    for number, member in enumerate(pool.members):
        url = str(member.options.get("base_url", ""))
        if member.traits.is_api and hosted_model(member, prices) is None and not _is_here(url):
            rule = f"is not listed under apis in {source}, so every node type would send it requests, and each may be billed"
            remedy = (
                f"list it in {source} under apis (model, provider, price, source, date; 0 dollars for a "
                "self-hosted server); a fleet file has no apis, so use a file of kind prices with the fleet's "
                "offers"
            )
            found = f"{member.options.get('model')} at {url}"
            yield Problem(f"pool: members[{number}] '{member.name}': options.model", rule, found, remedy)


def _is_here(url: str) -> bool:
    """True for an address of the machine itself."""
    host = urlsplit(url).hostname or ""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
