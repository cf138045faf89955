"""The division of the travelling files among the programs of a service, so that one goes on where the files of others change."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any

from coe.router.balancing import ROUTER
from coe.serving.cluster.contents import Contents
from coe.serving.cluster.needed_files import LOCK, REQUIREMENTS, is_mentioned, needed_files
from coe.serving.cluster.node_groups import gate_files
from coe.types import Plan


def file_references(plan: Plan, tokens: str | None = None) -> dict[str, list[Any]]:
    """Return, for every deployment, the parts of the plan that refer to its code, weights and other files."""
    rules = [tier.rule for tier in plan.cascade.tiers]
    tokenizers = [limit.tokenizer for limit in plan.pool.token_limits]
    references: dict[str, list[Any]] = {ROUTER: [*gate_files(plan), *rules, *tokenizers, tokens]}
    for placement in plan.all_placements:
        references[placement.deployment] = list(map(plan.pool.member, placement.members))
    return references


def shares(folder: Path, found: Contents, named: Mapping[str, object]) -> dict[str, Contents]:
    """The part of the travelling files for each of several programs, so that one goes on where the files of others change.

    named: program -> the same as for `contents`. A program gets the files that it needs. One with code of yours also gets those
    that the code mentions, and those that no program is known to need.
    """
    there = [path for path in found.travelling if str(path) not in (REQUIREMENTS, LOCK)]
    own = {name: needed_files(folder, there, texts) for name, texts in named.items()}
    needed = set[Path]().union(*(files for files, _ in own.values()))
    shared = {}
    for name, (files, words) in own.items():
        has_code = any(path.suffix == ".py" for path in files)
        mentioned = {path for path in needed - files if is_mentioned(path, words)}
        others = [path for path in there if path not in needed] if has_code else []
        shared[name] = Contents(tuple(sorted(files | mentioned)), tuple(others), ())
    return shared


def model_files(folder: Path, paths: Collection[Path], named: Mapping[str, object]) -> set[Path]:
    """Return those of some files that the programs need, or that their code or settings mention, however indirectly."""
    known: set[str] = set()
    while True:
        needed, words = needed_files(folder, paths, [*named.values(), *known])
        mentioned = {path.as_posix() for path in paths if is_mentioned(path, words)}
        if mentioned <= known:
            return needed
        known |= mentioned
