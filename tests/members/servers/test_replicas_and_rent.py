"""A gateway before servers of its own: whom it asks, and the bill in numbers worked out by hand."""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest

from coe.gateway.accounting.rent_meter import RentMeter
from coe.gateway.accounting.retention import states_in
from coe.gateway.config import read_config
from coe.gateway.gateway import Gateway
from coe.gateway.replicas import OwnServers, next_of
from coe.gateway.routes.break_even import break_even
from coe.gateway.routes.money import Bill, Estimate, Month, Pairs
from coe.gateway.routes.rent import Payer, RentShares
from coe.gateway.routes.report import routes_report
from coe.gateway.routes.savings import Cost
from coe.io.web.clock import now_s
from coe.ledger import LedgerReader, plans_in
from coe.members.servers.status import Endpoint, ServerStatus
from coe.members.servers.supervisor import Supervisor
from coe.types import Offer, TokenPrice
from coe.types.servers import RentedMachines, ServerPlacement, ServerPlan
from tests.members.servers.server_case import spec


def plan(**tokens_per_s: float) -> ServerPlan:
    """One replica of m on each type of machine, at $3.60 an hour."""
    rent = {"usd_per_hour": 3.6}
    card = {"accelerator": "L4", "accelerators_per_node": 1, "accelerator_memory_gib": 24, "vcpus": 4, "memory_gib": 16}
    offers = [Offer(node_type=name, source="made up", date="2026-01-01", **card, **rent) for name in tokens_per_s]
    placements = [
        ServerPlacement(model="m", node_type=name, replicas=1, gpus=1, tokens_per_s=speed, **rent)
        for name, speed in tokens_per_s.items()
    ]
    return ServerPlan(placements=placements, machines=[RentedMachines(offer=offer, count=1) for offer in offers])


def status(node_type: str, state: Any = "ready") -> ServerStatus:
    endpoint = Endpoint(url=f"http://{node_type}.invalid/v1", served_as="m", key="")
    return ServerStatus(model="m", node_type=node_type, version="1", state=state, endpoint=endpoint)


def test_load_follows_speed_and_passes_a_backlog_over() -> None:
    servers, away = OwnServers(), [status(state, state) for state in ("silent", "frozen", "draining")]
    servers.update([status("slow"), status("fast"), *away], plan(slow=100, fast=300))
    slow, fast = usable = servers.usable("m", "1", 0)
    assert Counter(next_of(usable) for _ in range(400)) == {slow: 100, fast: 300}
    fast.in_flight = 7
    assert {next_of(usable) for _ in range(10)} == {slow}
    assert not servers.usable("m", "2", 0)
    servers.update(away, plan(frozen=1))
    assert [replica.status.state for replica in servers.usable("m", None, 0)] == ["silent"]
    assert list(servers.problems) == ["m has 0 of 1 servers on frozen (frozen). Next: coe doctor"]


@pytest.fixture(scope="module")
def played(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[ServerStatus, Path]]:
    folder = tmp_path_factory.mktemp("server")
    with Supervisor(spec(), folder) as running:
        running.wait_until_ready()
        yield running.status, folder


def gateway_of(folder: Path) -> Gateway:
    models = {n: {"openai": n, "at": f"http://{n}.invalid", "usd_per_hour": 3.6, "server": "1"} for n in ("m", "cheap")}
    routes = {"r": {"ask": ["cheap"], "else": "m"}}
    return Gateway(read_config({"models": models, "routes": routes, "folder": str(folder), "is_local": True}))


async def ask(gateway: Gateway, team: str = "", model: str = "r") -> None:
    async with httpx.AsyncClient(transport=httpx.ASGITransport(gateway), base_url="http://127.0.0.1") as client:
        request = {"model": model, "messages": [{"role": "user", "content": "Hi"}]}
        (await client.post("/v1/chat/completions", json=request, headers={"x-coe-team": team})).raise_for_status()


def test_a_request_on_a_lost_machine_waits_for_the_next_server(played: Any, tmp_path: Path) -> None:
    async def run() -> None:
        gateway, hang = gateway_of(tmp_path), played[1] / f"hang-{played[0].pid}"
        servers = gateway.service.pools.servers
        servers.update([played[0]], plan(here=1))
        (replica,) = servers.usable("m", None, 0)
        hang.touch()
        asking = asyncio.create_task(ask(gateway))
        while not replica.in_flight:
            await asyncio.sleep(0.01)
        servers.update([], plan(here=1))
        while replica.in_flight:
            await asyncio.sleep(0.01)
        hang.unlink()
        servers.update([played[0]], plan(here=1))
        await asking
        await gateway.service.close()

    asyncio.run(asyncio.wait_for(run(), 30))


def test_the_bill_has_every_second_once_and_shares_it_by_tokens(played: Any, tmp_path: Path) -> None:
    async def run() -> None:
        gateway, rented, start_s = gateway_of(tmp_path), plan(here=1000), now_s() - 200
        gateway.service.pools.servers.update([played[0]], rented)
        for team, model in [("a", "r"), ("a", "r"), ("a", "r"), ("b", "r"), ("b", "m")]:
            await ask(gateway, team, model)
        killed = RentMeter(gateway.service, rented, start_s)
        killed.read(start_s + 40, {"here": 1})
        killed.close()
        meter = RentMeter(gateway.service, rented, start_s + 70)
        for _ in range(2):
            meter.catch_up(start_s, {"here": 1})
        meter.read(start_s + 100, {"here": 5})
        meter.read(start_s + 200, {})
        meter.close()
        await gateway.service.close()

    asyncio.run(run())
    records = [record for each in plans_in(tmp_path / "ledger") for record in LedgerReader(tmp_path / "ledger", each)]
    hosted = TokenPrice(usd_per_million_prompt_tokens=1, usd_per_million_completion_tokens=11)
    report = routes_report(states_in(tmp_path).values(), records, {"m": hosted})
    (server,), (month,) = report.servers, report.months
    assert (server.usd, server.tokens, server.hosted_usd) == pytest.approx((0.10, 500, 0.001))
    assert server.break_even_tokens_per_s == pytest.approx(250), "$0.10 in 200 s, at $2 a million"
    assert {c.name: c.usd for c in month.clients} == pytest.approx({"local · a": 0.06, "local · b": 0.02})
    assert month.total.saved == pytest.approx(0)


def test_the_parts_of_the_rent_add_up_whatever_calls_were_charged() -> None:
    rng, shares = random.Random(0), RentShares()
    for _ in range(500):
        for _ in range(rng.randrange(3)):
            shares.add_call(Payer("r", rng.choice("abc")), rng.choice([0, 10, 999]), rng.choice([0, rng.random()]))
        assert sum(map(sum, shares.settle(rent := rng.random()).values())) == pytest.approx(rent)


@pytest.mark.parametrize(("unasked", "alone_usd"), [(3, 10), (20, 22)])
def test_cheap_answers_save_nothing_while_the_expensive_server_has_time(unasked: int, alone_usd: float) -> None:
    bill = Bill(pairs={"cheap": Pairs(2, 2, 2, 2, 2, 2)})
    month = Month(expensive_usd=2, expensive_idle_usd=8, unasked={"cheap": unasked}, unasked_usd={"cheap": unasked})
    assert bill.alone_for(month) == Estimate(alone_usd, alone_usd, alone_usd)


def test_the_break_even_is_the_load_whose_spared_fees_are_the_rent() -> None:
    route = Cost(name="r", requests=1000, early=600, usd=18 + 4, alone=Estimate(10, 10, 10), unknown_calls=0)
    assert break_even(route, 18).endswith("They break even at 3,000 requests in that period, 3 times the actual load.")
