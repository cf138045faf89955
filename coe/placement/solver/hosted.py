"""Hosted members: models of a cascade that are called through a priced API instead of running on rented nodes.

`hosted_member` gives the planner its latency and mean price per call.

A user's own servers and Serve deployments are hosted too. The bill counts whole servers or replicas, because a saving
exists only once their owner has removed some. An LLM server that `coe` starts is placed instead, like any model that
takes batches. It needs no second kind of replica, but a batch waits for its longest reply.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from coe.cost.fees import HOSTED
from coe.cost.item_work import mean_over_calls
from coe.cost.model import SECONDS_PER_HOUR
from coe.cost.tokens import calls_usd
from coe.errors import InvalidInput, Problem
from coe.placement.solver.columns import Column, Hosted
from coe.placement.solver.problem import PlacementProblem, planned_calls
from coe.types import ApiPrice, BoolArray, Profile, Profiles, Workload
from coe.types.tables import PredictionTable


def hosted_member(
    member: str, api: ApiPrice, is_called: BoolArray, sample: PredictionTable, profiles: Profiles, workload: Workload
) -> Hosted:
    """Return a hosted member's latency profile and the mean price of its calls.

    Args:
        member: The member's name.
        api: Its prices.
        is_called: For each item of the sample, whether the cascade calls the member.
        sample: The predictions, with token counts if they were recorded.
        profiles: The timings of all members.
        workload: Gives the request lengths if the sample has no token counts.

    Raises:
        InvalidInput: The member has no latency profile, or it is priced per token and no token counts are available.
    """
    profile = profiles.find(member, HOSTED)
    if profile is None:
        rule = "is a hosted model without a latency profile"
        remedy = f"add a profile with accelerator {HOSTED} that gives the latency of requests to {api.model}"
        raise InvalidInput(Problem(f"profiles: {member}", rule, remedy=remedy))

    if api.servers is not None:
        calls = planned_calls(sample.mean(is_called), len(sample))
        return _on_whole_servers(api, workload.rate_per_s * calls, profile)
    if sample.tokens is None or not api.is_by_token:
        return Hosted(api.model, call_usd_from_lengths(api, workload), profile)

    item_usd = calls_usd(api, sample.tokens[:, sample.members.index(member)])
    return Hosted(api.model, mean_over_calls(item_usd, is_called, sample), profile)


def _on_whole_servers(api: ApiPrice, rate_per_s: float, profile: Profile) -> Hosted:
    """Return a hosted member whose calls at this rate together pay for the servers that they need."""
    assert api.servers is not None
    servers = api.servers.count_for(rate_per_s)
    usd_per_call = servers * api.servers.usd_per_hour / (SECONDS_PER_HOUR * rate_per_s)
    return Hosted(api.model, usd_per_call, profile, servers, max(0.0, usd_per_call - api.usd_per_call))


def application_replicas(problem: PlacementProblem) -> dict[str, int]:
    """Return the replicas of each member that is a user's Ray Serve deployment."""
    return {column.member: column.servers for column in problem.columns if column.calls_deployment and column.servers}


def with_application_replicas(problem: PlacementProblem, replicas: Mapping[str, int]) -> PlacementProblem:
    """Return the problem in which such members have more replicas than their load needs. Those add idle time."""

    def resized(column: Column) -> Column:
        if not column.servers or column.member not in replicas:
            return column

        fee_usd = column.fee_usd_per_item * replicas[column.member] / column.servers
        idle_usd = column.idle_usd_per_item + fee_usd - column.fee_usd_per_item
        return replace(column, servers=replicas[column.member], fee_usd_per_item=fee_usd, idle_usd_per_item=idle_usd)

    return replace(problem, columns=tuple(map(resized, problem.columns))) if replicas else problem


def call_usd_from_lengths(api: ApiPrice, workload: Workload | None) -> float:
    """Return the mean price of a call without recorded token counts, from the workload's request lengths.

    Raises:
        InvalidInput: The API is priced per token, and the workload has no request lengths.
    """
    if not api.is_by_token:
        return api.usd_per_call

    if workload is None or not workload.tokens:
        rule = "is priced per token, but no token counts are available"
        remedy = "import predictions with token counts, or give tokens (lengths and shares) in the workload"
        raise InvalidInput(Problem(f"prices: apis: {api.model}", rule, remedy=remedy))

    return sum(
        lengths.share * float(calls_usd(api, (lengths.prompt_tokens, lengths.completion_tokens)))
        for lengths in workload.tokens
    )
