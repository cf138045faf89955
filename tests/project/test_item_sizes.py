"""Projects whose long texts escalate: from the data file to the rent."""

from __future__ import annotations

import json

import pytest

import coe
from coe.cost.estimate import CoreTimes
from coe.io.storage import files
from coe.project.cache import MANIFEST, file_digest

pytestmark = pytest.mark.slow

MODELS = """
import time
import numpy as np

def says(batch, confidence):
    good = np.array([confidence(text) if "good" in text else 1 - confidence(text) for (text,) in batch])
    return np.stack([1 - good, good], axis=1).astype(np.float32)

def small(batch):
    return says(batch, lambda text: 0.99 if len(text) < 500 else 0.49 + 0.02 * (len(text) % 2))

def large(batch):
    end = time.thread_time() + 2e-6 * sum(len(text) for (text,) in batch)
    while time.thread_time() < end:
        pass
    return says(batch, lambda text: 0.99)
"""


@pytest.fixture
def folder(tmp_path):
    """One text in ten is long. Those hold 80% of the characters, and only they escalate."""
    labels = ["good" if n % 3 else "bad" for n in range(1000)]
    lines = [f"{label} {n}{' word' * (10 if n % 10 else 400)},{label}" for n, label in enumerate(labels)]
    (tmp_path / "rows.csv").write_text("\n".join(["text,label", *lines]))
    (tmp_path / "by_length.py").write_text(MODELS)
    (tmp_path / "coe.yaml").write_text(
        'models: {small: "by_length:small", large: "by_length:large"}\n'
        "data: rows.csv\nmachines: [aws/c7i.xlarge]\npromise: {accuracy: within 2% of large, p99: 5 s, load: 2000/s}\n"
        "cascade: [{ask: [small], answer_if: confidence >= 0.9}, large]\n"
    )
    return tmp_path


def as_of_release_0_6(folder):
    """Remove what release 0.6.0 did not record, and mark all results as those of other code."""
    cache = folder / ".coe"
    manifest = json.loads((cache / MANIFEST).read_text())
    for name, entry in manifest.items():
        entry["inputs"]["coe"] = "0.6.0+earlier"
        if name.startswith("timings/"):
            files.write(cache / name, files.read(cache / name, CoreTimes).model_copy(update={"by_size": None}))
            entry["sha256"] = file_digest(cache / name)
    (cache / MANIFEST).write_text(json.dumps(manifest))


def test_long_texts_set_the_price_also_after_an_upgrade_that_spends_no_error_budget(folder):
    project = coe.open(folder)
    plan = project.plan()
    stats = plan.stats

    assert stats.reach[-1] == pytest.approx(0.1, abs=0.03)
    assert stats.reach[-1] * stats.work["large"].network == pytest.approx(0.8, abs=0.12)

    as_of_release_0_6(folder)
    kept = {path: path.read_bytes() for path in [folder / ".coe/samples.json", *folder.glob(".coe/timings/*")]}
    upgraded = coe.open(folder).plan()

    assert upgraded.cascade.certificate == plan.cascade.certificate
    assert upgraded.stats.work["large"].network == pytest.approx(stats.work["large"].network, rel=0.15)
    assert kept == {path: path.read_bytes() for path in kept}
