"""Downloads a plan's Hugging Face models while its image is built, so that pods need no access to the Hub.

    python -m coe.deploy.hub_weights hub-models.yaml PROJECT_FOLDER

A failed download fails the build only if `REQUIRE_WEIGHTS` is 1. Otherwise, each node downloads the model itself.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from pathlib import Path

import yaml

from coe.errors import CoeError
from coe.members.hub.source import Source
from coe.members.remote import fetched
from coe.types import Member, Plan
from coe.types.servers import AnyPlan

HUB_MODELS = "hub-models.yaml"
REQUIRE_ENV = "REQUIRE_WEIGHTS"
_HUB_SCHEME = "hf://"


def hub_members(plan: AnyPlan, project: Path | None) -> list[Member]:
    """Return the plan's models that need files from the Hub: their own, or the base model of an adapter."""
    if not isinstance(plan, Plan):
        return []

    folder = project or Path(plan.python_path or ".")
    names = dict.fromkeys(name for placement in plan.all_placements for name in placement.members)
    return [member for member in map(plan.pool.member, names) if _needs_hub(member, folder)]


def hub_name(member: Member, folder: Path) -> str:
    """Return the repository that one of `hub_members` downloads."""
    if member.weights is not None and member.weights.startswith(_HUB_SCHEME):
        return "/".join(member.weights.removeprefix(_HUB_SCHEME).split("/")[:2]).partition("@")[0]

    source = Source(member, folder)
    return source.name if source.path is None or source.base is None else source.base.name


def _needs_hub(member: Member, folder: Path) -> bool:
    if (member.weights or "").startswith(_HUB_SCHEME):
        return True
    if not member.traits.loads_hub_model:
        return False

    source = Source(member, folder)
    if source.path is None:
        return True
    return source.path.is_dir() and source.base is not None and source.base.path is None


def download(member: Member, folder: Path) -> None:
    """Put a model's files in the cache in which its replicas look for them. Raises `CoeError` if that fails."""
    if member.weights is not None and member.weights.startswith(_HUB_SCHEME):
        fetched(member.weights)
        return

    source = Source(member, folder)
    source.fetch_weights()
    if source.base is not None and source.base.folder:  # Reading `folder` downloads the config and the tokenizer.
        source.base.fetch_weights()


def main(arguments: Sequence[str]) -> int:
    """Download the models in a file, and return the exit code."""
    listing, folder = map(Path, arguments)

    has_failed = False
    for member in map(Member.model_validate, yaml.safe_load(listing.read_text(encoding="utf-8"))):
        try:
            download(member, folder)
        except CoeError as error:
            has_failed = True
            print(f"{member.name} is not in the image: {error}", file=sys.stderr)

    if has_failed:
        print("To pass a token, add --secret id=HF_TOKEN to docker build, with that variable set.", file=sys.stderr)
    return int(has_failed and os.environ.get(REQUIRE_ENV) == "1")


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
