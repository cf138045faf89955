"""The sums of a route's state, carried from one copy to another in a time that does not depend on the number of requests.

Gateways take turns at a shared state. If each repeated all its requests there, all together could answer no more than one process
can repeat. But most requests are routine: they add to sums and move some means. So a busy gateway adds the growth of its sums,
and repeats only a sample of such requests, for the means. All evidence is repeated.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from copy import deepcopy
from dataclasses import fields
from typing import Any

from coe.gateway.routes.money import OTHERS, Bill, Month, Pairs, TaskAccount, Timeline, Totals
from coe.gateway.routes.prompts import REST, ReplyHistory
from coe.gateway.routes.state import RouteState

_ROUTINE = frozenset(
    {"count", "record_reply", "pay_forwarded", "pay_cancelled", "pay_failed", "pay_unanswered", "pay_cold"}
)


def is_routine(name: str, arguments: tuple[Any, ...]) -> bool:
    """True for an event of a `RouteState` that is no evidence for a promise, nor against it."""
    if name == "record_replies":
        return bool(arguments[0].action == "ask_first" and not arguments[0].check)
    return name in _ROUTINE


@contextmanager
def carried_sums(stored: RouteState, before: RouteState, now: RouteState, forgotten: list[str]) -> Iterator[None]:
    """Add to `stored` the growth of the sums from `before` to `now`; events repeated on it in the block add nothing to them.

    forgotten: the clients that were forgotten in between. `before` is used up.
    """
    bill = stored.bill
    for client in forgotten:
        bill.forget(client)
        before.bill.forget(client)
    accounts = deepcopy(bill.by_task)  # the replayed evidence needs to know what is left of each loan
    _carry_bill(bill, before.bill, now.bill)
    requests = _carried(stored.requests, before.requests, now.requests)
    conversations = _carried(stored.conversations, before.conversations, now.conversations)
    histories = [each.tasks.prompts.replies for each in (stored, before, now)]
    forwarded = _carried(*({key: history.forwarded for key, history in each.items()} for each in histories))
    usd = _carried(*({key: history.usd for key, history in each.items()} for each in histories))
    stored.bill = Bill(bill.price, pairs=deepcopy(bill.pairs), by_task=accounts)
    yield
    stored.bill, stored.requests, stored.conversations = bill, requests, conversations
    bill.by_task = {task: account for task, account in bill.by_task.items() if task in stored.proofs}
    stored.tasks.names = now.tasks.names | stored.tasks.names
    stored.tasks.owners = now.tasks.owners | stored.tasks.owners
    _set_forwarded(stored, now, forwarded, usd)


def _set_forwarded(stored: RouteState, now: RouteState, forwarded: dict[str, int], usd: dict[str, float]) -> None:
    """Give each kind of prompt its sums. Those of kinds that have given way to others belong to the rest."""
    prompts = stored.tasks.prompts
    for key in now.tasks.prompts.replies.keys() - prompts.replies.keys():  # too rare for the sample
        prompts.history(key)
        prompts.replies[key] = now.tasks.prompts.replies[key]
    for key in prompts.replies.keys() - {REST}:
        prompts.replies[key].forwarded, prompts.replies[key].usd = forwarded.pop(key, 0), usd.pop(key, 0.0)
    if forwarded:
        rest = prompts.replies.setdefault(REST, ReplyHistory())
        rest.forwarded, rest.usd = sum(forwarded.values()), sum(usd.values())


def _carry_bill(stored: Bill, before: Bill, now: Bill) -> None:
    """Add to `stored` the growth of a bill."""
    for month, clients in now.by_client.items():
        earlier = before.by_client.get(month, {})
        for client in earlier.keys() - clients.keys():  # its name has been deleted since
            earlier[OTHERS] = earlier.pop(client) + earlier.get(OTHERS, Month())
        for client, sums in clients.items():
            if sums != (old := earlier.get(client)):
                _carry(stored.sums_of(month, client), old or Month(), sums)
    for month, line in now.over_time.items():
        old_line = before.over_time.get(month, Timeline())
        while old_line.step_s < line.step_s:
            old_line.coarsen()
        for number, sums in line.slots.items():
            if sums != (old := old_line.slots.get(number)):
                growth = _carry(Month(), old or Month(), sums)
                stored.over_time.setdefault(month, Timeline()).add(number * line.step_s, growth)
    for name, pairs in now.pairs.items():
        _carry(stored.pairs.setdefault(name, Pairs()), before.pairs.get(name, Pairs()), pairs)
    for task, account in now.by_task.items():
        _carry(stored.account_of(task), before.by_task.get(task, TaskAccount()), account)
    _carry(stored.totals, before.totals, now.totals)


def _carry[Sums: (Month, Pairs, TaskAccount, Totals)](stored: Sums, before: Sums, now: Sums) -> Sums:
    """`stored`, after the growth of each field has been added to it."""
    for field in fields(now):
        if (old := getattr(before, field.name)) != (new := getattr(now, field.name)):
            own = getattr(stored, field.name)
            setattr(stored, field.name, _carried(own, old, new) if isinstance(own, dict) else own + (new - old))
    return stored


def _carried[K, N: (int, float)](stored: Mapping[K, N], before: Mapping[K, N], now: Mapping[K, N]) -> dict[K, N]:
    """The stored numbers, each with its growth."""
    changed = (key for key in {**before, **now} if before.get(key) != now.get(key))
    return {**stored, **{key: stored.get(key, 0) + (now.get(key, 0) - before.get(key, 0)) for key in changed}}
