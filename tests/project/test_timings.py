"""A project's timings: what they depend on, what is kept, and how they are marked."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from numpy.typing import NDArray

import coe
from coe.cost.estimate import CoreTimes
from coe.cost.money import usd_range
from coe.errors import Infeasible
from coe.io.storage import files
from coe.members.code import fingerprint
from coe.members.profiling.timing_sample import lengths
from coe.project.stages import cpu_timer, timings
from coe.types import BatchTiming, Member, Pool, Profile, Profiles
from coe.types.runner_traits import TRAITS
from coe.types.sizes import WorkBySize

MODELS = """
import time

def large(batch):
    return [text.split()[0] for (text,) in batch]

def remote(batch):
    time.sleep(0.02)
    return large(batch)
"""
CPU, GPU = "CPU-c6a.large", "T4"
VCPUS = "CPU-g4dn.xlarge"
HOSTED = '{openai: tiny, at: "http://127.0.0.1:9/v1", usd_per_call: 0.001}'


def project(
    folder: Path,
    *,
    model: str = '"texts:large"',
    words: int = 50,
    rows: int = 600,
    shuffled: bool = False,
    promise: str = "p99: 500 ms, load: 5000/s",
    more: str = "",
) -> coe.Project:
    """Short texts of one class, then long ones of another."""
    lines = [f"chat {n},chat\n" for n in range(rows // 2)]
    lines += [f"letter {n}{' word' * words},letter\n" for n in range(rows // 2)]
    order = np.random.default_rng(0).permutation(rows) if shuffled else np.arange(rows)
    folder.mkdir(exist_ok=True)
    (folder / "rows.csv").write_text("text,label\n" + "".join(lines[n] for n in order))
    (folder / "texts.py").write_text(MODELS)
    (folder / "coe.yaml").write_text(
        f"name: texts\nmodels: {{large: {model}}}\ndata: rows.csv\nmachines: [aws/c6a.large, aws/g4dn.xlarge]\n"
        f"promise: {{accuracy: within 5% of large, {promise}}}\n{more}"
    )
    return coe.open(folder, go_on=lambda _: True)


@pytest.fixture
def runs(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The models that were timed; a call takes them 1 ms, and a character 10 microseconds."""
    names: list[str] = []

    def core_times(
        member: Member, _pool: Pool, folder: Path, sample: NDArray[Any], _max_s: float, **__: object
    ) -> CoreTimes:
        names.append(member.name)
        seconds = {size: 1e-3 + 1e-5 * size * float(lengths(sample).mean()) for size in (1, 4, 16, 64)}
        code = fingerprint(member, folder)
        facts = {"memory_gib": 0, "load_s": 0, "uses_gpu": False, "machine": "a CPU", "by_size": WorkBySize()}
        return CoreTimes(member=member.name, seconds=seconds, code=code, **facts)

    monkeypatch.setattr(cpu_timer, "core_times", core_times)
    return names


def measured(opened: coe.Project, accelerator: str, row_s: float) -> Profile:
    sizes = tuple(BatchTiming(batch_size=n, latency_p50_s=n * row_s, latency_p99_s=n * row_s) for n in (1, 32))
    code = fingerprint(opened.pool.member("large"), opened.folder)
    facts: dict[str, Any] = {"origin": "measured", "source": "a node", "date": "2026-12-01", "memory_gib": 0}
    return Profile(member="large", accelerator=accelerator, timings=sizes, code=code, **facts)


def measure(opened: coe.Project, monkeypatch: pytest.MonkeyPatch, row_s: dict[str, float]) -> Profiles:
    """`coe plan --measure` on a cluster with these seconds per row."""
    profiles = Profiles(profiles=tuple(measured(opened, *each) for each in row_s.items()))
    monkeypatch.setattr("coe.serving.cluster.profile.profile_members", lambda *_, **__: profiles)
    return opened.measure("a cluster")


def origins(profiles: Profiles) -> dict[str, str]:
    return {p.accelerator: p.origin_at(1) for p in profiles.profiles}


@pytest.mark.slow
def test_plan_depends_on_the_rows_but_not_on_their_order(tmp_path: Path, runs: list[str]) -> None:
    plan = project(tmp_path / "sorted").plan()
    assert project(tmp_path / "shuffled", shuffled=True).plan().placements == plan.placements
    project(tmp_path / "sorted", shuffled=True).profiles()
    assert len(runs) == 2, "a new order is no reason to time again"
    longer = project(tmp_path / "sorted", words=150).plan()
    assert longer.cost.usd_per_hour_usage > 2 * plan.cost.usd_per_hour_usage


@pytest.mark.slow
def test_waiting_time_counts_against_the_slo(tmp_path: Path) -> None:
    with pytest.raises(Infeasible):
        project(tmp_path, model='"texts:remote"', promise="p99: 15 ms, load: 1/s").plan()
    check = project(tmp_path, model='"texts:remote"', promise="p99: 60 s, load: 1/s").check()
    assert check.plan.placements[0].full_s >= 0.015


@pytest.mark.slow
@pytest.mark.usefixtures("runs")
def test_cost_range_matches_plans_at_both_ends_of_the_timing_error(tmp_path: Path) -> None:
    opened = project(tmp_path)
    estimate, _beside_gpu = opened.profiles().profiles
    ends = []
    for factor in (1 / 1.5, 1.5):
        seconds = {t.batch_size: factor * t.latency_p50_s for t in estimate.timings}
        given = project(tmp_path / f"{factor:.1f}", more=f"timings: {{large: {{{CPU}: {seconds}}}}}").plan()
        assert usd_range(given) is None
        ends.append(coe.monthly(given).usd)
    assert ends[0] < coe.monthly(opened.plan()).usd < ends[1]
    assert usd_range(opened.plan()) == pytest.approx(ends, rel=0.08)
    assert "a month. To narrow the range: coe plan --measure ADDRESS" in str(opened.check())


@pytest.mark.usefixtures("runs")
def test_cluster_measurement_stays_valid_for_similar_rows(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    profile, _beside_gpu = measure(project(tmp_path), monkeypatch, {CPU: 0.002}).profiles
    assert [profile.origin_at(n) for n in (1, 8, 32)] == ["measured", "interpolated", "measured"]
    assert profile.provenance_at(8).startswith("interpolated between measured batches of 1 and 32, a node")
    assert project(tmp_path, rows=800).profiles().profiles[0] == profile
    assert origins(project(tmp_path, words=150).profiles())[CPU] == "estimated"


@pytest.mark.usefixtures("runs")
@pytest.mark.parametrize(
    ("row_s", "on_gpu"),
    [(0.001, {VCPUS: "measured"}), (0.0001, {VCPUS: "estimated", GPU: "measured"})],
    ids=["as slow", "faster"],
)
def test_a_function_gets_a_gpu_only_if_it_is_faster_there(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, row_s: float, on_gpu: dict[str, str]
) -> None:
    monkeypatch.setattr("coe.members.devices.local_hardware.listed_gpus", list)
    assert origins(measure(project(tmp_path), monkeypatch, {GPU: row_s})) == {CPU: "estimated", **on_gpu}


@pytest.mark.slow
@pytest.mark.usefixtures("runs")
def test_given_times_on_a_gpu_count_for_a_function_and_not_for_a_cpu_only_model(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    given = "timings: {large: {T4: {1: 1 ms, 64: 2 ms}}}"
    assert origins(project(tmp_path / "function", more=given).profiles()) == {
        CPU: "estimated",
        VCPUS: "estimated",
        GPU: "given",
    }
    monkeypatch.setitem(TRAITS, "callable", replace(TRAITS["callable"], device="cpu"))
    opened = project(tmp_path / "trees", more=given)
    assert origins(opened.profiles()) == {CPU: "estimated", VCPUS: "estimated"}
    assert (
        "timings: the entry for large on T4 is ignored, because the model runs on CPUs only." in opened.check().warnings
    )


@pytest.mark.parametrize(("factor", "is_kept"), [(1.1, True), (4.0, False)], ids=["right", "wrong"])
def test_timings_of_an_earlier_release_are_checked(
    tmp_path: Path, runs: list[str], factor: float, is_kept: bool
) -> None:
    opened = project(tmp_path)
    right = opened.profiles()
    (path,) = opened.cache.path("timings").iterdir()
    times = files.read(path, CoreTimes)
    old = times.model_copy(update={"seconds": {size: factor * s for size, s in times.seconds.items()}})
    opened.cache.store(
        f"timings/{path.name}", {"model": old.code, "timed": "True"}, lambda path: files.write(path, old)
    )
    assert (project(tmp_path).profiles() != right) == is_kept
    assert files.read(path, CoreTimes) == (old if is_kept else times)
    assert len(runs) == 2


def test_hosted_models_are_timed_again_only_for_rows_of_another_length(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    samples: list[float] = []

    def profile_hosted(_pool: Pool, folder: Path, _prices: object, sample: NDArray[Any], **_: object) -> Profiles:
        samples.append(float(lengths(sample).mean()))
        return Profiles(profiles=(measured(coe.open(folder), "API", 0.1),))

    monkeypatch.setattr(timings, "profile_hosted", profile_hosted)
    opened = project(tmp_path, model=HOSTED)
    opened.profiles()
    assert samples == pytest.approx([lengths(opened.data.x).mean()], rel=0.02)
    project(tmp_path, model=HOSTED, rows=800).profiles()
    assert len(samples) == 1
    project(tmp_path, model=HOSTED, words=150).profiles()
    assert len(samples) == 2

    old = Profiles(profiles=(measured(opened, "API", 0.1),))  # as earlier releases wrote it: from the first rows
    assert "row_length" not in json.dumps(old.model_dump())
    opened.cache.store("profiles.yaml", {"model large": old.profiles[0].code}, lambda path: files.write(path, old))
    assert project(tmp_path, model=HOSTED).profiles() == old
    assert len(samples) == 2, "an upgrade costs nothing"
