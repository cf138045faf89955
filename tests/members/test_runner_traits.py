"""The table of runner traits: it is complete, other packages rely on it, and custom runners extend it."""

import re
from pathlib import Path

import numpy as np
import pytest

import coe
from coe.cost.machines import offers
from coe.members.base import RUNNERS
from coe.members.shorthand import member_from
from coe.types import Member, Pool
from coe.types.runner_traits import TRAITS

PACKAGE = Path(coe.__file__).parent
CUSTOM_RUNNER = """
import numpy as np

class Even:
    def __init__(self, member, pool, base_dir): ...
    def load(self): ...
    def close(self): ...
    def memory_gib(self): return 0.1
    def predict(self, batch): return np.full((len(batch), 2), 0.5, np.float32)
"""


def test_every_runner_has_traits():
    assert TRAITS.keys() == RUNNERS.keys()


def test_other_packages_compare_no_names_of_runners():
    comparison = re.compile(r"\.runner (==|!=|in|not in|for) |(==|!=| in) [\w.]+\.runner\b(?!\.)")
    sources = {path.relative_to(PACKAGE).as_posix(): path.read_text("utf-8") for path in PACKAGE.rglob("*.py")}
    comparing = {name for name, text in sources.items() if ".runner" in text and comparison.search(text)}

    assert {name for name in comparing if not name.startswith("members/")} == set()


@pytest.mark.parametrize("device", ["gpu", "cpu", "unknown"])
def test_a_custom_runner_gets_a_gpu_estimate_if_it_declares_a_gpu(tmp_path, device):
    (tmp_path / f"even_on_{device}.py").write_text(CUSTOM_RUNNER)
    member = member_from("m", {"runner": f"even_on_{device}:Even", "runner_traits": {"device": device}}, tmp_path)
    pool = Pool(classes=("a", "b"), input_shape=(2,), members=(member,))
    prices = offers(["aws/c7i.xlarge", "aws/g4dn.xlarge"])

    profiles = coe.estimated_profiles(pool, tmp_path, prices, np.zeros((4, 2), np.float32), max_seconds=0)

    assert (profiles.find("m", "T4") is not None) == (device == "gpu")
    assert Pool.model_validate_json(pool.model_dump_json()).member("m").traits.device == device


def test_traits_are_stored_only_if_they_are_declared():
    assert "traits" not in Member(name="m", runner="mine:Runner").model_dump_json()


def test_a_built_in_runner_cannot_be_redeclared():
    with pytest.raises(ValueError, match="only to custom runners"):
        Member(name="m", runner="sklearn", runner_traits={"device": "gpu"})
