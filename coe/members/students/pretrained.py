"""The pretrained encoders that students are built on, and what they cost to run."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.members.hub.source import Source
from coe.types import Member

MAX_TOKENS = 256
CORE_FLOPS_PER_S = 60e9
"""The sustained rate of one core in float32. It serves only to skip the encoders that cannot pay."""
CHARACTERS_PER_TOKEN = 4
_SPECIAL_TOKENS = 2


@dataclass(frozen=True)
class PretrainedEncoder:
    """A transformer on the Hugging Face Hub.

    Attributes:
        model: Its name there.
        revision: Its commit.
        layer_parameters: The number of its weights, without the token table.
        prompt: The text that it expects before every input.
        image_tokens: The tokens of one image, or 0 for a text encoder.
    """

    model: str
    revision: str
    layer_parameters: float
    prompt: str = ""
    image_tokens: int = 0

    def estimate_row_s(self, rows: NDArray[Any]) -> float:
        """Estimate the mean time of a row on one core. Each weight takes two operations per token."""
        tokens = float(self.image_tokens)
        if not tokens:
            characters = np.array([len(self.prompt) + len(text) for text in rows[:, 0].tolist()])
            tokens = np.minimum(characters / CHARACTERS_PER_TOKEN + _SPECIAL_TOKENS, MAX_TOKENS).mean()
        return 2 * self.layer_parameters * tokens / CORE_FLOPS_PER_S

    def download(self) -> Source:
        """Fetch the files that this machine lacks. Raises `Unavailable` if that fails."""
        member = Member(name="encoder", runner="transformers", model=self.model, options={"revision": self.revision})
        source = Source(member, Path())
        source.fetch_weights()
        return source


MINILM = PretrainedEncoder("sentence-transformers/all-MiniLM-L6-v2", "1110a243fdf4706b3f48f1d95db1a4f5529b4d41", 10.6e6)
"""English sentences (Reimers et al., Apache 2.0)."""
E5 = PretrainedEncoder("intfloat/e5-small-v2", "ffb93f3bd4047442299a41ebb6fa998a38507c52", 21.3e6, prompt="query: ")
"""English texts (Wang et al. 2022, arXiv 2212.03533, MIT)."""
T5 = PretrainedEncoder("sentence-transformers/sentence-t5-base", "fc5d4628481afbbaaacd7af6bb07cf9d3865f781", 85e6)
"""English sentences (Ni et al. 2021, arXiv 2108.08877, Apache 2.0). Students use it without its last projection."""
DINO = PretrainedEncoder("facebook/dinov2-small", "ed25f3a31f01632728cabb09d1542f84ab7b0056", 21.3e6, image_tokens=257)
"""Images (Oquab et al. 2023, arXiv 2304.07193, Apache 2.0)."""
