"""The verbs that read traces of requests: their arrival times (`coe import trace`) and their lengths (`coe import lengths`)."""

from __future__ import annotations

import csv
from pathlib import Path
from typing import Annotated

import numpy as np
import typer

from coe.cli.console import Out, place, wrote
from coe.errors import InvalidInput, Problem
from coe.io.storage import files
from coe.project.traces import Unit, read_trace


def lengths(
    path: Annotated[Path, typer.Argument(metavar="FILE", help="CSV file with one request per row, plain or .gz.")],
    prompt: Annotated[
        str, typer.Option("--prompt-column", help="Column with the number of prompt tokens.")
    ] = "context_tokens",
    completion: Annotated[
        str, typer.Option("--completion-column", help="Column with the number of completion tokens.")
    ] = "generated_tokens",
    workload: Annotated[
        Path | None,
        typer.Option("--workload", help="Workload file to add the lengths to; by default they are printed."),
    ] = None,
    out: Annotated[
        Path | None, typer.Option("--out", "-o", help="Output workload file [default: the input file].", callback=place)
    ] = None,
) -> None:
    """Summarize the prompt and completion lengths in a trace, for planning LLMs.

    \b
    Example:
      coe import lengths trace.csv.gz --workload workload.yaml -o workload-llm.yaml
    """
    import yaml

    from coe.cost.sources.table import rows
    from coe.placement.servers.lengths import length_classes
    from coe.types import Workload

    problems: list[Problem] = []
    lines = [
        (line.whole(prompt), line.whole(completion))
        for line in rows(path, (prompt, completion), problems, "a trace with token counts")
    ]
    if problems:
        raise InvalidInput(problems)
    counts = np.array(lines, dtype=np.int64).reshape(-1, 2)
    classes = length_classes(counts[:, 0], counts[:, 1])
    if workload is None:
        print(yaml.safe_dump({"tokens": [c.model_dump() for c in classes]}, sort_keys=False), end="")
        return
    work = files.read(workload, Workload).model_copy(update={"tokens": classes})
    files.write(out or workload, work, f"Lengths of {len(lines)} requests of {path.name}.")
    wrote(out or workload, f"{len(classes)} length buckets from {len(lines)} requests")


def trace(
    path: Annotated[Path, typer.Argument(metavar="FILE", help="CSV file with one request per row, plain or .gz.")],
    out: Out = Path("trace.csv"),
    time_column: Annotated[
        str, typer.Option("--time-column", help="Column with the arrival time of each request.")
    ] = "t_s",
    time_unit: Annotated[
        Unit, typer.Option("--time-unit", help="Unit of the time column; iso for ISO timestamps.")
    ] = Unit.s,
    item_column: Annotated[
        str | None, typer.Option("--item-column", help="Column that identifies the queried item, to keep in the trace.")
    ] = None,
    sort: Annotated[bool, typer.Option("--sort", help="Sort the requests by time.")] = False,
    workload: Annotated[
        Path | None, typer.Option("--workload", help="Workload file to update with this trace's rate.", exists=True)
    ] = None,
    peak_s: Annotated[
        float, typer.Option("--peak", min=0.001, help="Window, in seconds, for the peak rate written to the workload.")
    ] = 60.0,
) -> None:
    """Convert a log's arrival times to a trace for `coe simulate --trace`, and report its burstiness.

    \b
    Example:
      coe import trace requests.csv.gz --time-column timestamp --time-unit iso -o trace.csv
      coe import trace requests.csv --time-column t_ms --time-unit ms --sort --workload workload.yaml
    """
    from coe.placement.simulator.arrivals import replay, summary
    from coe.types import Workload

    raw, names = read_trace(path, time_column, time_unit, item_column)
    order = np.argsort(raw, kind="stable") if sort else np.arange(len(raw))
    times = replay(raw[order])
    found = summary(times, peak_s)
    with out.open("w", encoding="utf-8", newline="") as file:
        writer = csv.writer(file, lineterminator="\n")
        writer.writerow(["t_s"] if names is None else ["t_s", "item"])
        for t, i in zip(times.tolist(), order.tolist(), strict=True):
            writer.writerow([f"{t:.6f}"] if names is None else [f"{t:.6f}", names[i]])
    wrote(out, str(found))
    if workload is not None:
        work = files.read(workload, Workload).model_copy(update={"rate_per_s": found.peak_per_s})
        files.write(workload, work, f"Rate of the busiest {peak_s:g} s of {path.name}.")
        wrote(workload, f"rate_per_s: {found.peak_per_s:g}")
