"""The output and the plots that the guide shows are those of the current code."""

from __future__ import annotations

import multiprocessing
import os
import signal
from concurrent.futures import ProcessPoolExecutor

import pytest

from docs import examples
from docs.examples import ExampleError, is_current, run_page, update_output

PAGE_TIMEOUT_S = 900
PRINTED = "Saved $391 on 2026-07-20.\n\nTiers\n  first  100%\n  large  14%\n\nTook 900 ms.\n"


@pytest.fixture(scope="module")
def run_example_page(tmp_path_factory):
    """Run pages in a process of their own, since they change its environment. They share its imports and starter."""
    workspace = tmp_path_factory.mktemp("examples")
    context = multiprocessing.get_context("spawn")

    with ProcessPoolExecutor(1, context, initializer=examples.isolate, initargs=(workspace,)) as executor:
        pid = executor.submit(os.getpid).result()

        def run(page):
            try:
                return executor.submit(examples.stale_files, page, workspace).result(PAGE_TIMEOUT_S)
            except TimeoutError:
                os.kill(pid, signal.SIGKILL)
                raise

        yield run


@pytest.mark.slow
@pytest.mark.parametrize("page", examples.example_pages(), ids=lambda page: page.name)
def test_the_examples_of_the_guide_are_current(page, run_example_page):
    differences = [examples.difference(path, content) for path, content in run_example_page(page).items()]
    assert not differences, "\n".join([f"run: python -m docs.examples {page}", *differences])


@pytest.mark.parametrize(
    ("shown", "expected"),
    [
        (PRINTED, True),
        ("Saved $391\non 2027-01-01.\n...\n", True),
        ("...\nTiers\n  first 100%\n...\nTook 900 ms.\n", True),
        ("Saved $392 on 2026-07-20.\n...\n", False),
        ("Saved $391\n...\n", False),
        ("Tiers\n...\n", False),
        ("...\nTiers\n", False),
        ("...\n  large 14%\n...\nTiers\n...\n", False),
        ("", False),
    ],
)
def test_shown_output_must_be_whole_printed_lines_in_order(shown, expected):
    assert is_current(shown, PRINTED) == expected


def test_varying_output_is_compared_by_its_words():
    assert is_current("...\nTook 1.2 s.\n", PRINTED, varies=True)
    assert not is_current("...\nTook 1.2 s.\n", PRINTED)
    assert not is_current("...\nLasted 900 ms.\n", PRINTED, varies=True)


def test_the_manual_must_show_every_warning(tmp_path, monkeypatch):
    monkeypatch.setattr(examples, "MANUAL", tmp_path)
    command = r"printf 'Saved.\nWarnings\n  - One.\n  - Two.\n\nEnd.\n'"
    page = tmp_path / "page.md"

    page.write_text(f"```console\n$ {command}\n...\nWarnings\n  - One.\n  - Two.\n...\n```\n")
    assert run_page(page, tmp_path) == {}

    page.write_text(f"```console\n$ {command}\n...\nWarnings\n  - One.\n...\n```\n")
    with pytest.raises(ExampleError, match="must show the warnings"):
        run_page(page, tmp_path)


def test_an_update_keeps_the_omissions():
    assert update_output("...\nTiers\n  large 20%\n...\n", PRINTED) == "...\nTiers\n  first  100%\n  large  14%\n...\n"


def test_a_page_runs_with_its_files_and_plots(tmp_path):
    text = (
        "```yaml\n# a.yaml\nx: 1\ny: 2\n```\n"
        "```yaml\n# a.yaml (changed keys)\nx: null\nz: 3\n```\n"
        "<!-- example: skip -->\n```console\n$ false\n```\n"
        "<!-- example: run echo drawn > a.svg -->\n![A plot](plots/a.svg)\n"
        "```console\n$ cat a.yaml\nold\n```\n"
    )
    page = tmp_path / "page.md"
    page.write_text(text)

    assert run_page(page, tmp_path) == {page: text.replace("old", "y: 2\nz: 3"), tmp_path / "plots/a.svg": "drawn\n"}


def test_a_failing_command_must_state_its_exit_code(tmp_path):
    page = tmp_path / "page.md"
    page.write_text("```console\n$ false  # exits with code 1\n```\n")
    assert run_page(page, tmp_path) == {}

    page.write_text("```console\n$ false\n```\n")
    with pytest.raises(ExampleError, match="exited with code 1, not 0"):
        run_page(page, tmp_path)
