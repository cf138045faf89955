"""The guide's promises about a running service, checked against what its clients saw."""

import math
from collections import Counter
from collections.abc import Iterator
from itertools import chain

from coe.ledger.report.sums.audits import audited
from coe.types.records import Answer
from tests.faults.histories.draws import FIRST_OF_THREE, LAST, LOOSE, STRICT
from tests.faults.histories.replicas import BAD_SERIAL, CONFIDENCE, TRUTH, VOTE
from tests.faults.histories.world import History, Reply

MAX_DEVIATIONS = 5
"""The standard deviations by which a share may miss its target."""


def broken_promises(history: History) -> list[str]:
    """Return a sentence for each promise that a history breaks."""
    checks = (
        answers_are_right,
        each_reply_has_one_entry,
        credit_covers_early_answers,
        audits_bound_the_true_share,
        live_share_holds,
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
        is_shadowed = answer.side == "reference" or history.setting.live_share == 0
        if answer.answer != reply.item[VOTE if is_early else TRUTH]:
            yield f"{reply} has another class than its model gave"
        if is_early and (reply.item[CONFIDENCE] < threshold or is_shadowed):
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


def audits_bound_the_true_share(history: History) -> Iterator[str]:
    """The report's figures describe the answers that clients got in the period that it states."""
    figures = audited(history.plan.cascade, chain(*history.ledgers), 0.0)
    if history.setting.live_share is not None or figures.early is None:
        return

    served = [
        (reply, answer)
        for reply, answer in _regular(history)
        if not reply.is_test and answer.done_s > figures.window_start_s
    ]
    early = sum(answer.tier < history.setting.tiers - 1 for _, answer in served) / len(served)
    differing = sum(answer.answer != reply.item[TRUTH] for reply, answer in served) / len(served)

    if not math.isclose(figures.early, early, abs_tol=0.01):
        yield f"{early:.1%} of the answers were early, and the report says {figures.early:.1%}"
    if not figures.low <= differing <= figures.high:
        yield f"{differing:.1%} of the answers differ, and the report says {figures.low:.1%} to {figures.high:.1%}"


def live_share_holds(history: History) -> Iterator[str]:
    """The cascade answers its share of the queries, whatever their IDs are."""
    share = history.setting.live_share
    if not share:
        return

    # A query in shadow mode is lost more often, so the ledger's rejections count too.
    sides = [record.side for record in chain(*history.ledgers) if isinstance(record, Answer)]
    live = sides.count("cascade")
    drawn = live + sides.count("reference")
    if abs(live - share * drawn) > MAX_DEVIATIONS * math.sqrt(drawn * share * (1 - share)):
        yield f"{live} of {drawn} queries were live"


def bad_input_costs_little(history: History) -> Iterator[str]:
    """An input costs one replica, and a second only in a trial that leaves another running."""
    setting = history.setting
    losses = [loss for loss in history.losses if BAD_SERIAL in loss.serials]
    if len(losses) < 2 or (setting.routers == 1 and setting.change == "restart"):  # A lone router's successor is new.
        return

    first, trial, *further = losses
    if further or trial.serials != (BAD_SERIAL,) or (first.serials == (BAD_SERIAL,) and setting.replicas <= 2):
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
    if setting.victim == LAST and (setting.replicas <= 2 or setting.fault != "kill"):
        excused.update(serial for loss in history.losses for serial in loss.serials)

    lost = [reply for reply in history.replies if not reply.answer or reply.answer.status != "ok"]
    if innocent := [reply for reply in lost if reply.serial not in excused]:
        yield f"{len(innocent)} of {len(history.replies)} queries were lost, first {innocent[0]}; {history.losses}"
