"""Access of tests to the Hugging Face hub."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pytest

from tests.support.tiers import require_marker

FILES = ("*.json", "*.txt", "*.safetensors")
REVISIONS = {
    "HuggingFaceTB/SmolLM2-135M-Instruct": "12fd25f77366fa6b3b4b768ec3050bf629380bac",
    "distilbert/distilbert-base-uncased-finetuned-sst-2-english": "714eb0fa89d2f80546fda750413ed43d93601a13",
    "google/flan-t5-small": "0fc9ddf78a1e988dac52e2dac162b0ede4fd74ab",
    "intfloat/e5-small-v2": "ffb93f3bd4047442299a41ebb6fa998a38507c52",
    "sentence-transformers/all-MiniLM-L12-v2": "a50ef00143b4d5391434df20ae11632588ac25be",
    "sentence-transformers/all-MiniLM-L6-v2": "1110a243fdf4706b3f48f1d95db1a4f5529b4d41",
    "sentence-transformers/sentence-t5-base": "fc5d4628481afbbaaacd7af6bb07cf9d3865f781",
    "timm/resnet18.a1_in1k": "491b427b45c94c7fb0e78b5474cc919aff584bbf",
}
"""Every model that tests download -> its commit."""


def downloaded(model: str) -> str:
    """The pinned commit of a model, after downloading it. Skips the test where the hub cannot be reached."""
    from huggingface_hub import HfApi, snapshot_download
    from huggingface_hub.errors import RepositoryNotFoundError, RevisionNotFoundError

    require_marker("network")
    commit = REVISIONS[model]
    try:
        HfApi().model_info(model, revision=commit, timeout=10)
        snapshot_download(model, revision=commit, allow_patterns=FILES)
    except RepositoryNotFoundError, RevisionNotFoundError, TypeError, ValueError, OverflowError:
        raise  # the model is gone, or the test is wrong
    except Exception as error:  # of the library's HTTP client, too
        pytest.skip(f"the Hugging Face hub cannot be reached: {str(error).splitlines()[0]}")
    return commit


@pytest.fixture(autouse=True)
def own_cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / ".cache"))


def close(expected: Any) -> Any:
    assert np.ptp(expected, axis=0).max() > 0.01, "the items make a difference"
    return pytest.approx(expected, abs=2e-4)
