"""The Hugging Face token of nodes that `ray up` starts. Our files hold only the path of the user's token file."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from coe.members.hub.source import HUB_S

TOKEN_THERE = "~/.hf_token"
"""Docker would create the usual parent folder for root, and the nodes could then not download into it."""
_HUB_NAME = re.compile(r"\w[\w.-]*/\w[\w.-]*")


@dataclass(frozen=True)
class HubToken:
    """The models that cannot be downloaded without a token, and the file on this machine that holds it."""

    models: tuple[str, ...]
    path: str


def needed_token(names: Iterable[str], project: Path) -> HubToken | None:
    """Return the token that these models need. None if all are public, or if this machine has no token file."""
    names = sorted({name for name in names if _HUB_NAME.fullmatch(name) and not (project / name).exists()})
    if not names:
        return None

    from huggingface_hub import constants  # imported here, since it takes a while

    path = Path(constants.HF_TOKEN_PATH)
    if not path.is_file():  # `ray up` fails on a mount whose file is missing
        return None

    restricted = tuple(filter(_is_restricted, names))
    if not restricted:
        return None
    return HubToken(restricted, f"~/{path.relative_to(Path.home())}" if path.is_relative_to(Path.home()) else str(path))


def token_steps(token: HubToken | None) -> Iterator[str]:
    """Yield the lines for the header of a launcher file whose nodes download from the Hub."""
    if token is None:
        yield "For a private or gated Hugging Face model, run hf auth login and write this folder again."
    else:
        yield f"ray up copies {token.path} to every node, because {', '.join(token.models)} needs a Hugging Face token."
        yield 'If that file is missing, create it with: hf auth login --token "$HF_TOKEN"'


def _is_restricted(name: str) -> bool:
    """Return whether the Hub refuses a model to an anonymous client."""
    from huggingface_hub import HfApi, errors

    try:
        return bool(HfApi().model_info(name, token=False, timeout=HUB_S).gated)
    except errors.RepositoryNotFoundError:  # also the reply for a private model
        return True
    except Exception:  # without an answer, a token stays on this machine, and the file's header says what to do
        return False
