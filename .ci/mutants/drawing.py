"""Draws mutants with the operators of Cosmic Ray."""

from __future__ import annotations

import ast
import random
import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import parso
from cosmic_ray.ast import ast_nodes, get_ast
from cosmic_ray.mutating import mutate_code
from cosmic_ray.plugins import get_operator, operator_names

Position = tuple[int, int]
"""A line and a column."""

BARE_EXCEPTIONS = re.compile(r"^( *except) ([\w.]+(?:, [\w.]+)+):", re.MULTILINE)


@dataclass(frozen=True)
class Mutant:
    """A file with one changed operator, number or keyword."""

    path: Path
    line: int
    operator: str
    occurrence: int

    def apply_to(self, source: str) -> str:
        """Return the file's source with the change."""
        mutated: str = mutate_code(_parenthesize_exceptions(source), get_operator(self.operator)(), self.occurrence)
        return mutated


def draw_mutants(paths: Sequence[Path], count: int, seed: int) -> list[Mutant]:
    """Return mutants at distinct places. All places are equally likely, although a `+` has eleven replacements."""
    places = [mutants for path in paths for mutants in _mutants_by_place(path)]

    rng = random.Random(seed)
    drawn = [rng.choice(mutants) for mutants in rng.sample(places, min(count, len(places)))]
    return sorted(drawn, key=lambda mutant: (mutant.path, mutant.line))


def _mutants_by_place(path: Path) -> list[list[Mutant]]:
    source = _parenthesize_exceptions(path.read_text(encoding="utf-8"))
    tree = get_ast(source)
    if errors := parso.load_grammar().iter_errors(tree):
        raise SyntaxError(f"{path}:{errors[0].start_pos[0]}: Cosmic Ray cannot parse this, and would skip its faults")

    nodes = list(ast_nodes(tree))
    annotations = list(_annotation_spans(source))

    by_place = defaultdict(list)
    for name in sorted(operator_names()):
        operator = get_operator(name)
        if operator.arguments():
            continue

        spans = (span for node in nodes for span in operator().mutation_positions(node))
        for occurrence, (start, end) in enumerate(spans):
            if not any(first <= start < last for first, last in annotations):
                by_place[start, end].append(Mutant(path, start[0], name, occurrence))
    return [by_place[span] for span in sorted(by_place)]


def _parenthesize_exceptions(source: str) -> str:
    """Return a source without `except A, B:`, which Cosmic Ray's parser does not know."""
    return BARE_EXCEPTIONS.sub(r"\1 (\2):", source)


def _annotation_spans(source: str) -> Iterator[tuple[Position, Position]]:
    """Yield the places of type annotations, which are never evaluated."""
    for node in ast.walk(ast.parse(source)):
        annotation = getattr(node, "annotation", None) or getattr(node, "returns", None)
        if annotation is not None:
            yield (annotation.lineno, annotation.col_offset), (annotation.end_lineno, annotation.end_col_offset)
