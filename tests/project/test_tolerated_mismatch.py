"""A difference from the pipeline that an earlier release only warned about is an error now."""

from types import SimpleNamespace

import pytest

from coe.errors import InvalidInput, Problem
from coe.project.cache import ProjectCache, digest
from coe.project.stages import hub_models
from coe.types import Member, Pool


def test_only_a_model_with_a_stored_mismatch_is_compared_again(tmp_path, monkeypatch):
    def differs(pool, *_):
        raise InvalidInput(Problem(pool.members[0].name, "must match its pipeline"))

    monkeypatch.setattr(hub_models, "fingerprint", lambda *_: "weights")
    monkeypatch.setattr(hub_models, "compared", differs)
    members = [Member(name=name, runner="transformers", weights=name) for name in ("small", "large")]
    pool = Pool(name="shop", classes=("a", "b"), input_shape=(1,), input_dtype="text", members=members)
    project = SimpleNamespace(folder=tmp_path, cache=ProjectCache(tmp_path), progress=print)

    hub_models.compare_mismatched_again(project, pool, None)

    project.cache.store_text(f"mismatched/{digest('large')[:16]}.txt", {"model": "weights"}, "large differs.")
    with pytest.raises(InvalidInput, match="large: must match its pipeline"):
        hub_models.compare_mismatched_again(project, pool, None)
