"""Other code of the same version computes results again, and repeats nothing that was measured or paid for."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest

import coe
from coe.project.stages.error_budget import LOOKS_FILE
from tests.gateway.provider_case import Provider, running
from tests.project.caching_case import ROWS, asked, steps_of, train, write
from tests.project.hosted_projects import FILE


def mark_as_made_by_other_code(folder: Path) -> None:
    entries = json.loads((folder / ".coe/made.json").read_text())
    for entry in entries.values():
        entry["inputs"]["coe"] = f"{coe.__version__}+000000000000"
    (folder / ".coe/made.json").write_text(json.dumps(entries))


@pytest.mark.slow
def test_upgrade_recomputes_predictions_and_plan_but_keeps_timings_and_looks(starter: Path, tmp_path: Path) -> None:
    folder = Path(shutil.copytree(starter, tmp_path / starter.name))
    looks = (folder / ".coe" / LOOKS_FILE).read_bytes()
    mark_as_made_by_other_code(folder)
    assert steps_of(folder) == ["running the models", "optimizing the placement"]
    assert (folder / ".coe" / LOOKS_FILE).read_bytes() == looks
    assert steps_of(folder) == []


def test_upgrade_keeps_the_predictions_of_a_nondeterministic_model(tmp_path: Path) -> None:
    write(tmp_path)
    train(tmp_path, 0.5, noise=0.05)
    before = coe.open(tmp_path).predictions().fingerprint()
    asked()
    mark_as_made_by_other_code(tmp_path)
    assert coe.open(tmp_path).predictions().fingerprint() == before, "a new draw would use up a look at the rows"
    assert asked().count("small") >= ROWS


@pytest.mark.slow
def test_upgrade_neither_reruns_nor_retimes_hosted_models(tmp_path: Path) -> None:
    rows = [f"My invoice number {n} is wrong,{'billing' if n % 10 else 'technical'}" for n in range(100)]
    (tmp_path / "tickets.csv").write_text("\n".join(["text,label", *rows]) + "\n")
    provider = Provider(answers={"gpt-4o-mini": "billing", "gpt-4o": "billing"})
    with running(provider) as url:
        (tmp_path / "coe.yaml").write_text(FILE.replace("URL", f"{url}/v1"))
        before = coe.open(tmp_path, go_on=lambda _: True).profiles()
        provider.seen.clear()
        mark_as_made_by_other_code(tmp_path)
        assert coe.open(tmp_path, go_on=lambda _: True).profiles() == before
    assert not provider.seen
