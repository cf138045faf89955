"""The old release's own examples and journeys. Its `docs` and `tests` packages run them, and check its results."""

from __future__ import annotations

import io
import re
import shlex
import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import redirect_stdout
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

from comparison import Comparison
from facts import Facts
from worker import command_facts

Scenario = tuple[str, Callable[[], None]]
"""A name, and a function that compares the scenario's commands."""

FEW_JOURNEYS = 3


def example_scenarios(comparison: Comparison, home: Path) -> Iterator[Scenario]:
    """Yield a scenario for each page of the guide that has examples. They share the starter project in `home`."""
    from docs import examples

    for page in examples.example_pages():
        if page.suffix == ".md":
            yield page.name, partial(_run_page, comparison, page, home)


def _run_page(comparison: Comparison, page: Path, home: Path) -> None:
    from docs import examples

    run_example = examples.run_command

    def run_both(command: str) -> str:
        if command.startswith("cd "):
            return run_example(command)

        outputs = []

        def run_old() -> Facts:
            outputs.append(run_example(command))  # raises unless it ends with the code that the page states
            stated = re.search(r"# exits with code (\d+)$", command)
            words = shlex.split(command.replace("\\\n", " "), comments=True)
            return command_facts(words, int(stated[1]) if stated else 0, outputs[0])

        comparison.compare(page.name, command, home, run_old)
        return outputs[0]

    try:
        with mock.patch.object(examples, "run_command", run_both):
            examples.run_page(page, home)
    finally:
        for folder in home.glob("tmp*"):
            shutil.rmtree(folder)


def journey_scenarios(comparison: Comparison, work: Path, *, is_complete: bool) -> Iterator[Scenario]:
    """Yield the journeys that the release's CI ran, in which every feature occurs, or only the first few of them."""
    from tests.journeys.matrix import sample_journeys
    from tests.journeys.projects import model_store

    (work / "models").mkdir()
    models = model_store(work / "models")
    for journey in sample_journeys()[: None if is_complete else FEW_JOURNEYS]:
        yield str(journey), partial(_run_journey, comparison, journey, models, work / str(journey))


def _run_journey(comparison: Comparison, journey: Any, models: Any, root: Path) -> None:
    from coe.cli import main
    from tests.journeys import steps
    from tests.journeys.projects import generated_project

    run_command = main.run

    def run_both(words: list[str]) -> int:
        facts = {}

        def run_old() -> Facts:
            with redirect_stdout(io.StringIO()) as stdout:
                exit_code = run_command(words)
            sys.stdout.write(stdout.getvalue())
            facts.update(command_facts(words, exit_code, stdout.getvalue()))
            return facts

        comparison.compare(str(journey), shlex.join(["coe", *words]), root, run_old, is_journey=True)
        return int(facts["exit code"])

    root.mkdir()
    with generated_project(journey, models, root) as project, mock.patch.object(main, "run", run_both):
        (project.folder / ".coeignore").write_text(f"{project.data.name}\n")
        steps.run_journey(project)
