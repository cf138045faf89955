"""Profiling on a real local cluster: declared accelerators show the speed that was declared."""

from __future__ import annotations

import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from coe.errors import CoeError, InvalidInput, Unavailable
from coe.serving.cluster.profile import _answer_of, profile_members
from coe.types import Fleet, Member, Pool, Prices, Profiles

CODE = """
import time
import numpy as np

def spin(batch, ms_per_item):
    due = time.thread_time() + ms_per_item * len(batch) / 1000
    while time.thread_time() < due:
        pass
    return np.full((len(batch), 2), 0.5, dtype=np.float32)

def broken(batch):
    return np.full((len(batch), 2), np.nan, dtype=np.float32)
"""
DAY = "2026-11-20"


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("profiled")
    (folder / "profiled_members.py").write_text(CODE)
    return folder


def pool(*members: Member) -> Pool:
    return Pool(classes=("no", "yes"), input_shape=(3,), members=members)


def spinning(ms_per_item: float) -> Member:
    model = "profiled_members:spin"
    return Member(name=f"spin-{ms_per_item:g}", runner="callable", model=model, options={"ms_per_item": ms_per_item})


ASKED = pool(spinning(1), spinning(4))


@dataclass(frozen=True)
class Measured:
    """Profiles of both members on both accelerators, and the progress that was told."""

    profiles: Profiles
    seen: list[tuple[int, int]]


@pytest.fixture(scope="module")
def measured(ray_session: str, test_fleet: Fleet, folder: Path) -> Measured:
    seen: list[tuple[int, int]] = []
    profiles = profile_members(
        ASKED,
        folder,
        test_fleet.prices,
        ray_session,
        batch_sizes=(1, 4),
        max_s=0.4,
        today=DAY,
        progress=lambda done, total: seen.append((done, total)),
    )
    return Measured(profiles, seen)


def test_profiles_show_the_declared_speeds(measured: Measured) -> None:
    profiles = measured.profiles
    assert measured.seen == [(1, 4), (2, 4), (3, 4), (4, 4)]
    assert [(p.member, p.accelerator) for p in profiles.profiles] == [
        (m.name, accelerator) for accelerator in ("T4", "A100") for m in ASKED.members
    ], "the head is left out"
    for accelerator, cpu_share in (("T4", 0.2), ("A100", 0.8)):
        for member, ms_per_item in (("spin-1", 1), ("spin-4", 4)):
            profile = profiles.find(member, accelerator)
            assert profile is not None
            assert [t.batch_size for t in profile.timings] == [1, 4]
            for timing in profile.timings:
                declared_s = timing.batch_size * ms_per_item / 1000 / cpu_share
                assert timing.latency_p50_s >= declared_s
                assert timing.runs >= 3
            assert 0 < profile.hop_p99_s < 1
            assert profile.origin == "measured"
            assert profile.date == DAY
            assert f"simulated by {cpu_share} of one core" in profile.source
            assert profile.timed_on == "simulated_node"


def test_a_broken_member_is_named(ray_session: str, test_fleet: Fleet, folder: Path) -> None:
    broken = pool(Member(name="nan", runner="callable", model="profiled_members:broken"))
    one = Prices(offers=(test_fleet.prices.offer("a100"),))
    with pytest.raises(InvalidInput, match="model 'nan': must not return NaN") as caught:
        profile_members(broken, folder, one, ray_session, batch_sizes=(1,), max_s=0.1, today=DAY)
    assert caught.value.problems[0].where == "model 'nan'"


def test_a_model_that_fails_can_be_skipped(ray_session, test_fleet, folder):
    (folder / "lacks_a_library.py").write_text("import not_installed\n")
    models = pool(Member(name="absent", runner="callable", model="lacks_a_library:net"), spinning(1))
    prices = Prices(offers=(test_fleet.prices.offer("a100"),))
    skipped = {}

    def skip(member, _offer, error):
        skipped[member.name] = str(error)

    found = profile_members(models, folder, prices, ray_session, batch_sizes=(1,), max_s=0.1, today=DAY, skip=skip)

    assert [profile.member for profile in found.profiles] == ["spin-1"]
    assert "not_installed" in skipped["absent"]

    with pytest.raises(CoeError, match="not_installed"):
        profile_members(pool(models.members[0]), folder, prices, ray_session, today=DAY, skip=skip)


def test_the_hop_is_timed_through_ray_if_a_firewall_blocks_the_replicas_port(
    ray_session, test_fleet, folder, monkeypatch
):
    blocked = AsyncMock(side_effect=ConnectionRefusedError)
    monkeypatch.setattr("coe.serving.cluster.profile.ReplicaConnection.open", blocked)
    prices = Prices(offers=(test_fleet.prices.offer("a100"),))

    profiles = profile_members(pool(spinning(1)), folder, prices, ray_session, batch_sizes=(1,), max_s=0.1, today=DAY)

    blocked.assert_awaited_once()
    assert profiles.find("spin-1", "A100").hop_p99_s > 0


def test_a_cluster_without_the_node_types_is_refused(ray_session: str, test_fleet: Fleet, folder: Path) -> None:
    strange = Prices(offers=(test_fleet.nodes[1].offer.model_copy(update={"node_type": "h100"}),))
    with pytest.raises(InvalidInput, match=r"price list \(h100\), got a100, t4"):
        profile_members(pool(spinning(1)), folder, strange, ray_session, today=DAY)


def test_a_node_type_that_is_fully_taken_is_reported(ray_session: str, test_fleet: Fleet) -> None:
    import ray

    never = ray.remote(lambda: None).options(num_gpus=1, label_selector={"coe.dev/node-type": "nowhere"}).remote()
    with pytest.raises(Unavailable, match=r"no free device on a node of type t4 .*serve shutdown"):
        _answer_of(never, test_fleet.prices.offer("t4"), 0.2)
    ray.cancel(never, force=True)
    assert ray_session


SILENT = """
import socket, sys
from coe.errors import Unavailable
from coe.serving.cluster.connection import connect
listener = socket.create_server(("127.0.0.1", 0))
try:
    connect(f"127.0.0.1:{listener.getsockname()[1]}", within_s=1.0)
except Unavailable as error:
    sys.exit(0 if "did not respond as Ray within 1 s" in str(error) else str(error))
sys.exit("it connected")
"""


@pytest.mark.slow
def test_what_listens_and_is_no_ray_is_given_up_in_time() -> None:
    """In a process of its own, since Ray goes on trying in the background."""
    done = subprocess.run([sys.executable, "-c", SILENT], capture_output=True, text=True, timeout=240, check=False)
    assert done.returncode == 0, done.stderr
