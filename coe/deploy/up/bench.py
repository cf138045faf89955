"""`coe bench` for classifiers: sends held-out rows to the running service and summarizes the results."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

import numpy as np

from coe.deploy.services.bills import BENCH
from coe.deploy.services.foreground import find_foreground
from coe.deploy.services.on_cluster import collect
from coe.deploy.up.load_test import drive, summarize_failures
from coe.errors import Command, Unavailable, command_application
from coe.io.data.dataset import DataSet
from coe.io.storage import files
from coe.project.folder import run_as_reader
from coe.project.quantities import per_second
from coe.project.running import running
from coe.project.served_plan import SERVED
from coe.types import Plan, Workload
from coe.types.records import Bench
from coe.types.strata import Strata

if TYPE_CHECKING:
    from coe.deploy.services.project import ClassifierProject


def bench(
    project: ClassifierProject,
    *,
    load: str | float | None = None,
    seconds: float | None = None,
    url: str | None = None,
    token: str | None = None,
) -> str:
    """Run a load test, save its answers for `coe report`, and return a summary.

    The test rows are sent, or the certification rows if the data has no test split.

    Args:
        project: The project whose rows are sent.
        load: The request rate. Defaults to the planned load.
        seconds: The duration. By default, every row is sent once.
        url: The service's base URL. Defaults to that of the project's running service.
        token: A bearer token, if the service requires one.
    """
    state = running(project)
    if url is None and state is None and (foreground := find_foreground(project.cache)) is not None:
        url = foreground.url
    if url is None:
        url = (
            state.url
            if state is not None and state.owns_cluster and not command_application.get()
            else _find_url(project)
        )
    if not url:
        raise Unavailable(f"no running service was found; run `{Command('up')}`, or pass --url")

    workload = run_as_reader(project, "coe bench", project.plan).workload

    rate_per_s = workload.rate_per_s if load is None else per_second(load)
    split = "test" if (project.data.splits == "test").any() else "certification"
    rows = _rows_to_send(project, split)
    run = drive(url, rows, rate_per_s=rate_per_s, seconds=seconds, source=f"{project.name}:{split}", token=token)

    # Record the served plan, so that a report cannot credit this run to a later one.
    served_path = project.cache.path(SERVED)
    if served_path.exists():
        run = run.model_copy(update={"plan_fingerprint": files.read(served_path, Plan).fingerprint()})
    files.write(project.cache.path(BENCH), run)

    return _summary(run, workload, rate_per_s)


def _find_url(project: ClassifierProject) -> str:
    """Ask the cluster for the service's URL. A machine that cannot join it may still reach the last one."""
    try:
        return collect(project).url
    except Unavailable:
        state = running(project)
        if state is None or command_application.get() not in (None, state.application):
            raise
        return state.url


def _rows_to_send(project: ClassifierProject, split: str) -> DataSet:
    """Return a split's rows, resampled to the class shares in production if `prevalence` is set."""
    data = project.data.split(split)
    if not project.file.prevalence:
        return data

    strata = Strata.of(data.y, project.pool.classes, project.prevalence)
    return data.rows(strata.as_in_service(once=True))


def _summary(run: Bench, workload: Workload, rate_per_s: float) -> str:
    answered = [answer for answer in run.answers if answer.http_status == 200]
    p50_s, p99_s = np.quantile([answer.latency_s for answer in answered], [0.5, 0.99], method="higher")

    accuracy = sum(answer.answer == answer.label for answer in answered) / len(answered)
    quality = f"accuracy {accuracy:.1%}"
    if workload.is_label_free:  # the labels are the reference model's answers
        quality = f"{1 - accuracy:.1%} differ from {workload.reference}"

    summary = (
        f"{len(answered):,} of {len(run.answers):,} queries answered at {rate_per_s:g}/s, {quality}; "
        f"latency p50 {1000 * p50_s:.0f} ms, p99 {1000 * p99_s:.0f} ms"
    )
    if failures := Counter(answer.http_status for answer in run.answers if answer.http_status != 200):
        summary += f"\nFailed: {summarize_failures(failures, {})}."
    if failures.keys() & {503, 504}:
        summary += " The service is overloaded, or a model is down. Try a lower --load."
    if not run.has_kept_up:
        summary += (
            f"\nThe client could not keep up and sent queries up to {run.late_p99_s:.3f} s late, "
            "which inflates the latencies."
        )
    return summary
