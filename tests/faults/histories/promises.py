"""The guide's promises about a running service, checked against what its clients saw."""

import math
from collections import Counter
from collections.abc import Iterator
from itertools import chain

from scipy.special import bdtr

from coe.cost.node_room import ROUTER_GIB
from coe.ledger.report.sums.audits import audited, audited_by_hour
from coe.ledger.summing import Tally
from coe.types.causes import MODEL_HUNG, QUEUE_FULL
from coe.types.records import Answer, Audit
from tests.faults.histories.clients import REPEATED_ID, REQUEST_ITEMS, Reply
from tests.faults.histories.draws import FIRST_OF_THREE, LAST, LOOSE, STRICT
from tests.faults.histories.inputs import BAD_SERIAL
from tests.faults.histories.world import History

MAX_ITEM_BYTES = ROUTER_GIB * 2**30 / 2
"""A router at rest takes the other half of its memory."""
UNLIKELY = 1e-6
"""The probability below which a count is not put down to chance."""


def broken_promises(history: History) -> list[str]:
    """Return a sentence for each promise that a history breaks."""
    checks = (
        answers_are_right,
        each_reply_has_one_entry,
        credit_covers_early_answers,
        audits_sample_served_answers,
        audits_bound_the_true_share,
        live_share_holds,
        verdict_follows_the_evidence,
        memory_is_bounded,
        bad_input_costs_little,
        other_clients_are_answered,
    )
    return [f"{check.__name__}: {fault}" for check in checks if (fault := next(check(history), None))]


def _regular(history: History) -> Iterator[tuple[Reply, Answer]]:
    """Yield the replies with an answer that is not marked as degraded."""
    return ((reply, reply.answer) for reply in history.replies if reply.answer and not reply.answer.degraded)


def answers_are_right(history: History) -> Iterator[str]:
    """An answer is the last model's, or that of a tier whose threshold it meets."""
    last_tier = history.setting.tiers - 1

    for reply, answer in _regular(history):
        threshold = FIRST_OF_THREE
        if answer.tier == last_tier - 1:
            threshold = LOOSE if answer.borderline == "answered" else STRICT

        is_early = answer.tier < last_tier
        is_shadowed = history.setting.live_share is not None and answer.side != "cascade" and not reply.is_test
        if answer.answer != (reply.row.vote if is_early else reply.row.truth):
            yield f"{reply} has another class than its model gave"
        if is_early and (reply.row.confidence < threshold or is_shadowed):
            yield f"{reply} should have escalated"


def each_reply_has_one_entry(history: History) -> Iterator[str]:
    """A router's ledger has each of its replies once, with the answer that the client got."""
    replied = Counter((r.router, r.query_id, r.answer.answer if r.answer else -1) for r in history.replies)
    recorded = Counter(
        (number, record.query_id, record.answer)
        for number, ledger in enumerate(history.ledgers)
        for record in ledger
        if isinstance(record, Answer)
    )
    if replied != recorded:
        yield f"the ledgers lack {list(replied - recorded)[:3]}, and add {list(recorded - replied)[:3]}"


def credit_covers_early_answers(history: History) -> Iterator[str]:
    """From a router's start to any later moment, its answers to clients are within the certified mixture."""
    borderline: Counter[int] = Counter()
    early: Counter[int] = Counter()
    served = [(reply, answer) for reply, answer in _regular(history) if answer.borderline and not reply.is_test]

    for reply, answer in sorted(served, key=lambda pair: (pair[1].done_s, pair[1].borderline == "answered")):
        borderline[reply.router] += 1
        early[reply.router] += answer.borderline == "answered"
        if early[reply.router] > (history.setting.credit or 0.0) * borderline[reply.router] + 1e-6:
            yield f"{early[reply.router]} of {borderline[reply.router]} borderline answers were early"


def audits_sample_served_answers(history: History) -> Iterator[str]:
    """Each audit is of an early answer that a client got. Short histories bound the share too loosely to show this."""
    if history.setting.live_share is not None:
        return

    served = Counter(
        (reply.router, reply.query_id, answer.tier, answer.answer)
        for reply, answer in _regular(history)
        if not reply.is_test
    )
    sampled = Counter(
        (number, record.query_id, record.tier, record.answer)
        for number, ledger in enumerate(history.ledgers)
        for record in ledger
        if isinstance(record, Audit) and not record.outcome.startswith("withheld")
    )
    if unserved := sampled - served:
        yield f"{unserved.total()} of {sampled.total()} audits are of answers that no client got: {list(unserved)[:3]}"


def audits_bound_the_true_share(history: History) -> Iterator[str]:
    """The report's figures describe the answers that clients got, whether it reads the lines or their sums."""
    if history.setting.live_share is not None:
        return

    cascade = history.plans[0].cascade
    records = list(chain(*history.ledgers))
    tally = Tally()
    tally.add(records)

    for figures in (audited(cascade, records, 0.0), audited_by_hour(cascade, tally.hours, 0.0)):
        if figures.early is None:
            continue

        served = [
            (reply, answer)
            for reply, answer in _regular(history)
            if not reply.is_test and answer.done_s > figures.window_start_s
        ]
        early = sum(answer.tier < history.setting.tiers - 1 for _, answer in served) / len(served)
        differing = sum(answer.answer != reply.row.truth for reply, answer in served) / len(served)

        if not math.isclose(figures.early, early, abs_tol=0.01):
            yield f"{early:.1%} of the answers were early, and the report says {figures.early:.1%}"
        if not figures.low <= differing <= figures.high:
            yield f"{differing:.1%} of the answers differ, and the report says {figures.low:.1%} to {figures.high:.1%}"


def live_share_holds(history: History) -> Iterator[str]:
    """The cascade answers its share of each client's queries, whatever their IDs are."""
    live: Counter[tuple[float, bool]] = Counter()
    drawn: Counter[tuple[float, bool]] = Counter()

    # A query in shadow mode is lost more often, so the ledger's rejections count too.
    for plan, ledger in zip(history.plans, history.ledgers, strict=True):
        for record in ledger:
            if isinstance(record, Answer) and record.side in ("cascade", "reference"):
                group = plan.cascade.live_share, record.query_id == REPEATED_ID
                drawn[group] += 1
                live[group] += record.side == "cascade"

    for group, count in drawn.items():
        share, _ = group
        if min(bdtr(live[group], count, share), bdtr(count - live[group], count, 1 - share)) < UNLIKELY:
            yield f"{live[group]} of {count} queries were live, at a share of {share}"


def verdict_follows_the_evidence(history: History) -> Iterator[str]:
    """Every label counts under any later plan, a failure keeps the cascade from going live, and drift ends a pass."""
    judgment = history.judgment
    if judgment is None:
        return

    expected = {"good": True, "bad": False, "drifting": None}[history.setting.labels]
    if judgment.holds is not expected:
        yield f"the verdict on {history.setting.labels} traffic is {judgment.holds}"
    if judgment.is_refused != (expected is False):
        yield f"the verdict should be {expected}, and going live is {'refused' if judgment.is_refused else 'allowed'}"
    if judgment.unmatched_labels:
        yield f"{judgment.unmatched_labels} of {len(history.labels)} labels match no answer"


def memory_is_bounded(history: History) -> Iterator[str]:
    """The items that a router refers to anywhere fit into the memory that its plan reserves."""
    if history.peak_bytes > MAX_ITEM_BYTES:
        yield f"a router held {history.peak_bytes >> 20} MiB of items"


def bad_input_costs_little(history: History) -> Iterator[str]:
    """An input costs one replica. In the last tier, it may cost a second in a trial that leaves another running."""
    setting = history.setting
    losses = [loss for loss in history.losses if BAD_SERIAL in loss.serials]
    if len(losses) < 2 or (setting.routers == 1 and setting.change == "restart"):  # A lone router's successor is new.
        return

    first, trial, *further = losses
    may_have_trial = setting.victim == LAST and (first.serials != (BAD_SERIAL,) or setting.replicas > 2)
    if further or trial.serials != (BAD_SERIAL,) or not may_have_trial:
        yield f"it cost {len(losses)} replicas: {losses}"
    if setting.replicas > 1 and not trial.survivors:
        yield f"it took the last replica: {losses}"


def other_clients_are_answered(history: History) -> Iterator[str]:
    """Without overload, only a lost call's own queries are lost, and with a spare replica only the bad input."""
    setting = history.setting
    is_model_down = setting.victim == LAST and any(not loss.survivors for loss in history.losses)
    if setting.has_peak or is_model_down:
        return

    excused = {BAD_SERIAL}
    if setting.victim == LAST and (setting.replicas <= 2 or setting.fault in ("hang", "crash")):
        excused.update(serial for loss in history.losses for serial in loss.serials)

    # Uploads can overload the audits. `tighten` then escalates every answer, for which the last tier may have no room.
    if setting.tighten and setting.has_uploads:
        overloaded = {reply.router for reply in history.replies if _is_degraded_by((QUEUE_FULL,), reply)}
        replies = (reply for reply in history.replies if reply.router in overloaded)

        # While a call is overdue, a full queue is put down to its model.
        excused.update(reply.row.serial for reply in replies if _is_degraded_by((QUEUE_FULL, MODEL_HUNG), reply))

    # A tier rejects a bulk request that another would delay by more than the SLO.
    if setting.labels and setting.has_load_test:
        excused.update(reply.row.serial for reply in _rejected_bulk(history))

    lost = [reply for reply in history.replies if not reply.answer or reply.answer.status != "ok"]
    if innocent := [reply for reply in lost if reply.row.serial not in excused]:
        yield f"{len(innocent)} of {len(history.replies)} queries were lost, first {innocent[0]}; {history.losses}"


def _rejected_bulk(history: History) -> Iterator[Reply]:
    rejected_ids = {
        record.query_id
        for record in chain(*history.ledgers)
        if isinstance(record, Answer) and record.status == "refused" and record.cause.startswith(QUEUE_FULL)
    }
    return (r for r in history.replies if r.request_items == REQUEST_ITEMS and r.query_id in rejected_ids)


def _is_degraded_by(causes: tuple[str, ...], reply: Reply) -> bool:
    return reply.answer is not None and reply.answer.degraded and reply.answer.cause.startswith(causes)
