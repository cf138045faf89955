"""The random sample of a service's inputs."""

from __future__ import annotations

import errno
import random
import signal
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

from coe.errors import InvalidInput
from coe.ledger import input_sample
from coe.ledger.input_sample import InputSampler, Reservoir, as_array, merge_reservoirs, read_sample_files
from coe.types import LedgerLimits
from tests.support import report_case

POOL = report_case.plan().pool.model_copy(update={"input_shape": (1,), "input_dtype": "float32"})
LIMITS = LedgerLimits(input_rows=400, input_hours=2.0)


def new_sampler(folder: Path, seed: int = 0, limits: LedgerLimits = LIMITS) -> InputSampler:
    return InputSampler(folder, POOL, limits, 0.0, random.Random(seed))


def offer(sampler: InputSampler, numbers: range, now_s: float, size: int = 1) -> None:
    for start in numbers[::10]:
        sampler.offer({f"q{n}": np.full(size, n, np.float32) for n in range(start, start + 10)}, now_s)


def merged(folder: Path, now_s: float) -> Reservoir | None:
    contents = read_sample_files(folder, now_s)
    return merge_reservoirs([Reservoir.from_bytes(content, name) for name, content in contents.items()], now_s)


def numbers_in(folder: Path, now_s: float) -> np.ndarray:
    sample = merged(folder, now_s)
    return np.empty(0) if sample is None else as_array(sample.rows, (1,))[:, 0]


def test_routers_and_periods_with_unequal_loads_give_one_uniform_sample(tmp_path: Path) -> None:
    busy = new_sampler(tmp_path, seed=1)
    quiet = new_sampler(tmp_path, seed=2)
    offer(quiet, range(1000), 1.0)
    offer(busy, range(1000, 3000), 1.0)
    busy.maintain(3600.0, None)
    offer(busy, range(3000, 10_000), 3601.0)
    busy.close(3602.0)
    quiet.close(3602.0)

    numbers = numbers_in(tmp_path, 3602.0)
    counts, _ = np.histogram(numbers, bins=10, range=(0, 10_000))
    assert len(numbers) == 400
    assert ((counts - 40) ** 2 / 40).sum() < 27.9, "the 99.9% quantile of chi-squared with 9 degrees of freedom"
    assert [row.query_id for row in merged(tmp_path, 3602.0).rows] == [f"q{n:.0f}" for n in numbers]


def test_inputs_are_private_and_deleted_at_their_age_limit(tmp_path: Path) -> None:
    folder = tmp_path / "ledger"
    sampler = new_sampler(folder)
    offer(sampler, range(100), 1.0)
    sampler.close(2.0)

    (path,) = folder.iterdir()
    assert path.stat().st_mode & 0o077 == 0
    assert len(numbers_in(folder, 7199.0)) == 100
    assert merged(folder, 7200.0) is None
    assert not path.exists()


def test_large_inputs_make_the_sample_smaller(tmp_path: Path) -> None:
    sampler = new_sampler(tmp_path, limits=LedgerLimits(input_rows=400, input_mib=1))
    offer(sampler, range(500), 1.0, size=1024)
    sampler.close(2.0)

    assert len(merged(tmp_path, 2.0).rows) == 2**19 // 4096


def test_drift_alert_discards_the_earlier_queries_of_all_routers(tmp_path: Path) -> None:
    stopped = new_sampler(tmp_path, seed=1)
    offer(stopped, range(5000), 1.0)
    stopped.close(2.0)

    running = new_sampler(tmp_path, seed=2)
    offer(running, range(5000, 10_000), 1.0)
    running.maintain(11.0, drift_since_s=10.0)
    offer(running, range(10_000, 10_300), 12.0)
    running.close(13.0)

    assert sorted(numbers_in(tmp_path, 13.0)) == list(range(10_000, 10_300))


def test_full_disk_raises_an_alert_and_keeps_the_last_sample(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_arguments: object, **_options: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    sampler = new_sampler(tmp_path)
    offer(sampler, range(100), 1.0)
    sampler.close(2.0)

    with monkeypatch.context() as patch:
        patch.setattr(input_sample, "replace_file", fail)
        offer(sampler, range(100, 200), 3.0)
        sampler.close(4.0)
    assert "No space left" in sampler.alerts()[0]
    assert len(numbers_in(tmp_path, 4.0)) == 100

    sampler.close(5.0)
    assert not sampler.alerts()
    assert len(numbers_in(tmp_path, 5.0)) == 200


KILLED_WHILE_SAVING = """
import os, signal, sys
from pathlib import Path
from tests.ledger.test_input_sample import new_sampler, offer

sampler = new_sampler(Path(sys.argv[1]))
offer(sampler, range(100), 1.0)
sampler.close(2.0)

Path.replace = lambda *_: os.kill(os.getpid(), signal.SIGKILL)
offer(sampler, range(100, 200), 3.0)
sampler.close(4.0)
"""


@pytest.mark.slow
def test_router_killed_while_saving_leaves_the_last_sample_and_no_inputs_beyond_their_age(tmp_path: Path) -> None:
    command = [sys.executable, "-c", KILLED_WHILE_SAVING, str(tmp_path)]
    assert subprocess.run(command, cwd=Path(__file__).parents[2], check=False).returncode == -signal.SIGKILL

    assert sorted(numbers_in(tmp_path, 5.0)) == list(range(100))
    assert len(list(tmp_path.iterdir())) == 2, "the sample and the draft"

    assert merged(tmp_path, LIMITS.input_hours * 3600) is None
    assert not list(tmp_path.iterdir())


def test_truncated_file_is_rejected(tmp_path: Path) -> None:
    sampler = new_sampler(tmp_path)
    offer(sampler, range(10), 1.0)
    sampler.close(2.0)

    (content,) = read_sample_files(tmp_path, 2.0).values()
    with pytest.raises(InvalidInput, match="damaged"):
        Reservoir.from_bytes(content[:-1], "sample")
