"""A router whose members vote and take time as a test prescribes, so that each record can be worked out by hand."""

import asyncio
import math

import numpy as np

from coe.placement.simulator.virtual_clock import run_virtually
from coe.router.context import RouterContext
from coe.router.core import RouterCore
from coe.router.queries import MemberReply, Query
from coe.types import Cascade, Tier
from coe.types.records import Answer, Audit
from tests.support.core_case import items, placement, running

CLASSES = ("a", "b", "c")
START_S = 10.0
CALL_S = 0.125
SLO_S = 1.0

LOST = (0, math.nan)
ABSTAINS = (0, 0.0)

LARGE = Tier(members=("large",))


def gate(member):
    """Return a tier that answers if its model's probability is at least 0.8."""
    return Tier(members=(member,), rule="score", threshold=0.8)


ONE_TIER = Cascade(tiers=(LARGE,))
TWO_TIERS = Cascade(tiers=(gate("small"), LARGE))
THREE_TIERS = Cascade(tiers=(gate("small"), gate("middle"), LARGE))


def sure(label):
    """Return a vote that passes a gate."""
    return label, 0.875


def unsure(label):
    """Return a vote that a gate escalates."""
    return label, 0.5


def now_s():
    return asyncio.get_running_loop().time()


def query_about(row, **fields):
    """Return a query that arrives now."""
    item = np.array([row], dtype=np.float32)
    return Query(f"q{row}", item, now_s(), now_s(), asyncio.get_running_loop().create_future(), **fields)


class ScriptedService:
    """Each model has one replica, which is planned to take `CALL_S` for any batch of up to four items.

    Args:
        cascade: The cascade to serve.
        votes: For each model, its class and probability for each row. The list repeats.
        call_s: The time of a call, for the models that do not take `CALL_S`.
        planned: Changes to all placements.
        sampler: The sampler of audits.
        **settings: Fields of `RouterContext`.
    """

    def __init__(self, cascade, votes, call_s=(), planned=(), sampler=None, **settings):
        self.votes = votes
        self.call_s = dict(call_s)
        self.records = []
        self.calls = []
        """The model, the start and the rows of each call."""

        planned = {"expected_batch": 4.0, "expected_busy_s": CALL_S / 4, **dict(planned)}
        placements = [placement(member, 4).model_copy(update=planned) for member in cascade.members]

        settings = {"class_names": CLASSES, "wait_s": 0.0, "latency_s": SLO_S, **settings}
        context = RouterContext(call=self._call, clock=now_s, record=self.records.append, **settings)
        self.core = RouterCore(cascade, placements, context, sampler)

    async def _call(self, where, batch):
        rows = batch[:, 0].astype(int).tolist()
        self.calls.append((where.member, now_s(), rows))

        busy_s = self.call_s.get(where.member, CALL_S)
        await asyncio.sleep(busy_s)

        votes = self.votes[where.member]
        probs = [_probabilities(*votes[row % len(votes)]) for row in rows]
        return MemberReply(np.array(probs, dtype=np.float32), busy_s)

    def run(self, conversation):
        """Return the result of a coroutine that starts at `START_S`."""

        async def serve():
            await asyncio.sleep(START_S)
            async with running(self.core):
                return await asyncio.wait_for(conversation, 100)

        return run_virtually(serve())

    async def request(self, rows, after_s=0.0, **options):
        """Send one request, and return its answers."""
        await asyncio.sleep(after_s)
        return await self.core.predict(items(rows), **options)

    def ask(self, *rows, **options):
        """Return the answers to one request at `START_S`."""
        return self.run(self.request(rows, **options))

    def run_together(self, *conversations):
        """Return the result or the error of each of several concurrent coroutines."""

        async def gather():
            return await asyncio.gather(*conversations, return_exceptions=True)

        return self.run(gather())

    @property
    def answers(self):
        """The answers in the ledger."""
        return [record for record in self.records if isinstance(record, Answer)]

    @property
    def audits(self):
        """The audits in the ledger."""
        return [record for record in self.records if isinstance(record, Audit)]


def _probabilities(label, probability):
    rest = (1 - probability) / 2 if probability else 0.0
    return [probability if number == label else rest for number in range(len(CLASSES))]
