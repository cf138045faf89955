"""Downloads from the Hugging Face Hub."""

from __future__ import annotations

from pathlib import Path

MAX_METADATA_TIMEOUT_S = 600
"""Some mirrors advise a timeout of years, which overflows in the Hub's HTTP client."""


def limit_hub_timeout() -> None:
    """Keep the Hub's client to a timeout that it can handle. It prefers its setting to one that a caller passes."""
    from huggingface_hub import constants  # a slow import

    constants.HF_HUB_ETAG_TIMEOUT = min(constants.HF_HUB_ETAG_TIMEOUT, MAX_METADATA_TIMEOUT_S)


def download_hub_file(repository: str, name: str, revision: str | None) -> Path:
    """Return the path of a repository's file in the Hub client's cache, after downloading it if necessary."""
    from huggingface_hub import hf_hub_download

    limit_hub_timeout()
    return Path(hf_hub_download(repository, name, revision=revision))
