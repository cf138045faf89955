"""What `coe` imports is what pyproject.toml asks for, and not what Ray happens to bring."""

from __future__ import annotations

import ast
import re
import sys
import tomllib
from collections.abc import Iterable
from importlib.metadata import PackageNotFoundError, packages_distributions, requires
from itertools import chain
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent.parent


def imported(tree: ast.AST) -> set[str]:
    """Top-level names of the modules that code needs, without those whose `ImportError` it expects."""
    nodes = list(ast.walk(tree))
    blocks = [node for node in nodes if isinstance(node, ast.Try | ast.With)]
    importing = [block for block in blocks if any(isinstance(part, ast.Import | ast.ImportFrom) for part in block.body)]
    optional = {id(part) for block in importing if "ImportError" in ast.dump(block) for part in block.body}
    found = set[str]()
    for node in nodes:
        if isinstance(node, ast.Import) and id(node) not in optional:
            found |= {name.name for name in node.names}
        elif isinstance(node, ast.ImportFrom) and node.module and id(node) not in optional:
            found.add(node.module)
    return {name.partition(".")[0] for name in found} - {"coe", *sys.stdlib_module_names}


def names(requirements: Iterable[str]) -> set[str]:
    """``Some_Package[extra]>=1`` -> ``some-package``."""
    return {re.sub(r"[-_.]+", "-", re.split(r"[^\w.-]", entry, maxsplit=1)[0]).lower() for entry in requirements}


def always_needs(distribution: str) -> list[str]:
    """The requirements of an installed distribution, without its extras."""
    try:
        return [entry for entry in requires(distribution) or () if "extra ==" not in entry]
    except PackageNotFoundError:
        return []


@pytest.mark.slow
def test_every_import_is_of_a_declared_dependency() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    declared = names([*project["dependencies"], *chain.from_iterable(project["optional-dependencies"].values())])
    brought = names(entry for name in declared - {"ray"} for entry in always_needs(name))
    trees = (ast.parse(path.read_text(encoding="utf-8")) for path in (ROOT / "coe").rglob("*.py"))
    distributions = packages_distributions()
    unknown = {
        name
        for name in set().union(*map(imported, trees))
        if name in distributions and not names(distributions[name]) & (declared | brought)
    }
    assert unknown == set()
