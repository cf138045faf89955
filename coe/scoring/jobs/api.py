"""`coe.score`, the Python form of the command."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING

from coe.errors import Command, InvalidInput, Problem, Unavailable
from coe.project.folder import Progress
from coe.project.quantities import increase, seconds

if TYPE_CHECKING:
    from coe.ledger.report.jobs import Estimate, JobBill


def score(
    table: str | Path,
    output: str | Path,
    project: str | Path = ".",
    *,
    differs: str | float | None = None,
    certified: bool = False,
    deadline: str | None = None,
    address: str | None = None,
    local: bool = False,
    ids: Sequence[str] = (),
    columns: Sequence[str] = (),
    classes: Sequence[str] = (),
    skip_malformed: bool = False,
    escape_formulas: bool = True,
    string_ids: bool = False,
    parts: bool = False,
    overwrite: bool = False,
    dry_run: bool = False,
    seed: int = 0,
    max_usd: float | None = None,
    max_failed: str | float = "5%",
    confirm: bool | Callable[[Estimate], bool] = False,
    progress: Progress | None = None,
) -> JobBill:
    """Score every row of a table with a cascade of a project's models. The same call resumes an interrupted job.

    Args:
        table: A file or folder in any format that `read_data` reads, or the URI of a table in a bucket.
        output: A ``.parquet`` or ``.csv`` file, or a folder. May be a URI.
        project: The folder with the `coe.yaml`.
        differs: The largest share of the table's rows that may differ from the reference model's answers, such as
            ``0.02`` or ``"2% from large"``. By default `promise.differs`; without that key, `certified` applies.
        certified: Use the cascade of the project's plan instead of certifying one for this table.
        deadline: A duration such as ``"6h"``. The planner then chooses instance types, node counts and batch APIs.
        address: The address of the Ray cluster to run on.
        local: Run on this machine, even with a deadline and `machines`.
        ids: The columns to copy to the output. By default those named like ids.
        columns: The columns that the models read, if that is not clear from the project.
        classes: The names of the classes, in the reference model's order, if it does not provide them.
        skip_malformed: Leave out lines of CSV and JSON Lines that cannot be parsed, and list them beside the output.
        escape_formulas: In CSV output, put an apostrophe before texts that a spreadsheet would run as formulas.
        string_ids: Write the copied columns as strings, instead of keeping their types.
        parts: Split the output in a folder into files of about 2 million rows or 256 MiB, instead of writing one.
        overwrite: Replace an existing output of another job.
        dry_run: Stop after the pilot sample and the estimate.
        seed: The seed of the random samples.
        max_usd: The most that the job may cost, in all of its runs together. It confirms any estimate within it.
        max_failed: The largest share of the rows that may be left without an answer, such as ``0.01`` or ``"1%"``.
        confirm: True to accept the estimated cost of hosted models and clusters, but no overrun of it. Or a function
            that gets each `Estimate`, including overruns, and returns whether to continue. By default only a job that
            runs entirely on this machine or has `max_usd` continues.
        progress: A function that gets the name of the current step, the rows done and the rows in total.

    Returns:
        The job's record, with its certificate, and its costs by tier and instance type.

    Raises:
        InvalidInput: The options or the table are invalid, or the cost was not confirmed.
        TooManyFailures: More than `max_failed` of the rows have failed. The same call retries them.
        GateExceeded: The job has stopped before exceeding `max_usd` or the confirmed cost. Its answers are kept.
        Infeasible: No plan meets the deadline.
        Unavailable: A model, the cluster or the disk failed. The finished work is kept.

    >>> result = coe.score("points.csv", "scored.parquet", differs="2% from large")
    >>> result.job.rows, result.job.errors
    (3000, 0)
    """
    if find_spec("pyarrow") is None:
        raise Unavailable("coe score needs pyarrow: pip install pyarrow")

    from coe.deploy.services.project import ClassifierProject
    from coe.ledger.report.jobs import Estimate
    from coe.scoring.jobs.inputs import ScoreOptions
    from coe.scoring.jobs.job import run_job

    try:
        deadline_s = None if deadline is None else seconds(deadline)
    except ValueError:
        raise InvalidInput(Problem("--deadline", "must be a duration such as 45min or 6h", deadline or "")) from None

    if max_usd is not None and not 0 <= max_usd < math.inf:
        raise InvalidInput(Problem("--max-usd", "must be a number of dollars, at least 0", str(max_usd)))

    def is_confirmed(estimate: Estimate) -> bool:
        if callable(confirm):
            return confirm(estimate)
        return not estimate.is_overrun and (confirm or max_usd is not None or not estimate.is_billed)

    def is_check_confirmed(quote: str) -> bool:
        if max_usd is not None:
            rule = "does not cover the paid requests that the project's certificate still needs"
            raise InvalidInput(Problem("--max-usd", rule, remedy=f"run `{Command('plan')}` first"))
        return is_confirmed(Estimate(quote, float("nan"), True))

    options = ScoreOptions(
        differs=differs,
        certified=certified,
        deadline_s=deadline_s,
        address=address,
        local=local,
        ids=ids,
        columns=columns,
        classes=classes,
        skip_malformed=skip_malformed,
        escape_formulas=escape_formulas,
        string_ids=string_ids,
        parts=parts,
        overwrite=overwrite,
        dry_run=dry_run,
        seed=seed,
        max_usd=max_usd,
        max_failed=_parse_max_failed(max_failed),
    )
    classifiers = ClassifierProject(project, progress, is_check_confirmed)
    return run_job(classifiers, str(table), str(output), options, is_confirmed)


def _parse_max_failed(value: str | float) -> float:
    """Return a share from 0 to 1. In a text, any share but 0 needs its percent sign, since 1 could mean 1% or all."""
    share = math.nan
    with suppress(ValueError):
        share = float(value) if value == "0" or not isinstance(value, str) else increase(value)
    if not 0 <= share <= 1:
        raise InvalidInput(Problem("--max-failed", "must be a percentage from 0% to 100%", str(value)))
    return share
