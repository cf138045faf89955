"""Statements of generated months, against an oracle that counts the nodes of each hour."""

import tempfile
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from tests.project.month_case import (
    GPU,
    HOURS,
    USD_PER_HOUR,
    as_focus,
    cloud_plan,
    cur_row,
    november,
    serve,
    usd,
    write_export,
)

pytestmark = pytest.mark.slow

OTHER_TYPE = "r5.large"
PAID_USD_PER_HOUR = {machine: 0.8 * price for machine, price in USD_PER_HOUR.items()} | {OTHER_TYPE: 0.1}

episodes = st.lists(
    st.tuples(st.integers(1, 40), st.sampled_from(["restart", "crash", "update", "deletion"]), st.integers(1, 120)),
    min_size=1,
    max_size=5,
)
faults = st.sets(st.sampled_from(["partial", "shifted", "too broad", "other type"]), max_size=2)
copies = st.sampled_from([None, "same file", "same folder", "older version", "FOCUS", "parts"])


@dataclass
class History:
    """The number of nodes in each hour and of each instance type."""

    metered: Counter = field(default_factory=Counter)
    unmetered: Counter = field(default_factory=Counter)
    """Nodes that ran while their router was down."""


def run_service(folder, first_hour, episodes, random):
    history = History()
    hour = first_hour
    cluster = 0
    version = 0

    for number, (length, ending, gap) in enumerate(episodes):
        hours = range(hour, hour + length)
        gpus = {hour: random.randint(1, 3) for hour in hours}
        plan = cloud_plan(name=f"v{version}")
        serve(folder, hours, plan, cluster=f"c{cluster}", closes=ending in ("restart", "update"), gpus=gpus.get)
        history.metered.update({(h, m): gpus[h] if m == GPU else 1 for h in hours for m in USD_PER_HOUR})

        hour = hours.stop + (0 if ending == "update" else gap)
        version += ending == "update"
        cluster += ending == "deletion"
        if ending == "crash" and number < len(episodes) - 1:
            history.unmetered.update((h, machine) for h in range(hours.stop, hour) for machine in USD_PER_HOUR)
    return history


def with_faults(nodes, faults, random):
    exported = Counter(nodes)
    if "partial" in faults:
        exported -= Counter(key for key in nodes if random.random() < 0.2)
    if "too broad" in faults:
        exported += Counter((random.randrange(HOURS), GPU) for _ in range(30))
    if "other type" in faults:
        exported += Counter((hour, OTHER_TYPE) for hour in range(HOURS) if not nodes[hour, GPU] and hour % 50 == 0)
    if "shifted" in faults:
        shift = random.choice([-8, -1, 1, 7])
        exported = Counter({(hour + shift * (m != OTHER_TYPE), m): n for (hour, m), n in exported.items()})
        for hour in [hour for hour, machine in exported if machine == OTHER_TYPE and nodes[hour, GPU]]:
            del exported[hour, OTHER_TYPE]
    return exported


def deliver(folder, exported, copy):
    rows = [
        cur_row(hour, machine, f"i-{machine}-{number}", PAID_USD_PER_HOUR[machine])
        for (hour, machine), count in sorted(exported.items())
        for number in range(count)
    ]
    files = {
        None: {"a.csv": rows},
        "same file": {"a.csv": rows + rows},
        "same folder": {"a.csv": rows, "a (1).csv": rows},
        "older version": {"1/a.csv": rows[: len(rows) // 2], "2/a.csv": rows},
        "FOCUS": {"cur/a.csv": rows, "focus/a.csv": as_focus(rows)},
        "parts": {"a-1.csv": rows[::2], "a-2.csv": rows[1::2]},
    }
    for name, part in files[copy].items():
        if part:
            write_export(folder / name, part)
    return folder


def in_november(nodes):
    return Counter({(hour, machine): count for (hour, machine), count in nodes.items() if 0 <= hour < HOURS})


def hours_by_type(nodes):
    return Counter(machine for _, machine in nodes.elements())


def cost(nodes, prices):
    return sum(prices[machine] for _, machine in nodes.elements())


@given(first_hour=st.integers(-60, HOURS - 1), episodes=episodes, seed=st.integers(0, 99))
def test_without_an_export_metered_and_assumed_time_are_listed_apart(first_hour, episodes, seed):
    with tempfile.TemporaryDirectory() as name:
        history = run_service(Path(name), first_hour, episodes, Random(seed))
        assume(in_november(history.metered))

        result = november(Path(name))

    unmetered = in_november(history.unmetered)
    assert usd(result, kind="machines", source="ledger") == pytest.approx(
        cost(in_november(history.metered), USD_PER_HOUR)
    )
    assert usd(result, kind="machines", source="estimate") == pytest.approx(cost(unmetered, USD_PER_HOUR))
    for machine, hours in hours_by_type(unmetered).items():
        assert any(note.startswith(f"{hours:,} node-hours of {machine} ") for note in result.notes)


@given(first_hour=st.integers(-60, HOURS - 1), episodes=episodes, faults=faults, copy=copies, seed=st.integers(0, 99))
def test_the_total_is_right_or_a_note_names_the_difference(first_hour, episodes, faults, copy, seed):
    random = Random(seed)
    with tempfile.TemporaryDirectory() as name:
        history = run_service(Path(name), first_hour, episodes, random)
        exported = with_faults(history.metered + history.unmetered, faults, random)
        assume(in_november(history.metered) and exported)

        result = november(Path(name), deliver(Path(name, "export"), exported, copy))

    metered, unmetered, exported = map(in_november, (history.metered, history.unmetered, exported))
    exported_hours = [hour for hour, _ in exported] or [-1]
    unconfirmed = unmetered - exported
    refuted = Counter(key for key in unconfirmed if min(exported_hours) <= key[0] <= max(exported_hours))
    only_in_export = exported - metered - unmetered
    only_in_ledger = (metered - exported) + (unconfirmed - refuted)

    stated_usd = usd(result, kind="machines")
    assert stated_usd == pytest.approx(cost(exported, PAID_USD_PER_HOUR) + cost(only_in_ledger, USD_PER_HOUR))
    if not faults:
        assert stated_usd == pytest.approx(cost(metered + unmetered, PAID_USD_PER_HOUR))

    columns = {
        "in_both": exported & (metered + unmetered),
        "only_in_ledger": only_in_ledger,
        "only_in_export": only_in_export,
    }
    for column, nodes in columns.items():
        stated = {row.machine: round(getattr(row, column), 6) for row in result.reconciliation}
        assert +Counter(stated) == hours_by_type(nodes)

    differences = {
        "are only in the ledger": metered - exported,
        "are only in the export": only_in_export,
        "are an estimate": unconfirmed - refuted,
        "are not billed": refuted,
    }
    for words, nodes in differences.items():
        named = {tuple(note.split()[:4]) for note in result.notes if words in note and "node-hours" in note}
        assert named == {(f"{hours:,}", "node-hours", "of", machine) for machine, hours in hours_by_type(nodes).items()}
