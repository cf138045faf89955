"""The verbs that import published measurements and prices: `coe import ...`."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Literal

import typer

from coe.cli.console import Out, place, today, with_common_flags, wrote
from coe.cli.import_options import Day, Many, Skip, Source, notify, our_names
from coe.cli.main import OPTIONS
from coe.cli.prices import prices
from coe.cli.request_traces import lengths, trace
from coe.errors import InvalidInput, Problem
from coe.io.storage import files
from coe.types import Profile
from coe.types.tables import Sample

app = typer.Typer(
    name="import",
    help="Import predictions, prices, profiles, LLM benchmarks and request traces.\n\n"
    "\b\nExample:\n  coe import predictions plain answers.csv",
    no_args_is_help=True,
    **OPTIONS,
)


def profiles(
    kind: Annotated[
        str,
        typer.Argument(
            metavar="KIND",
            help="timm, mlperf, mlperf-log, perf-analyzer, vllm, yaml, or package.module:reader",
        ),
    ],
    paths: Annotated[list[Path], typer.Argument(metavar="FILE", help="Input files, plain or .gz.")],
    out: Out = Path("profiles.yaml"),
    day: Day = None,
    source: Source = None,
    accelerator: Annotated[
        str | None, typer.Option("--accelerator", help="Accelerator that was measured, if the file names none.")
    ] = None,
    rename: Annotated[
        Many, typer.Option("--rename", help="LABEL=NAME: map a device label in the file to an accelerator.")
    ] = None,
    only: Annotated[Many, typer.Option("--only", help="Keep this accelerator.")] = None,
    member: Annotated[
        Many, typer.Option("--member", help="Name of the model, or models to keep; accepts patterns such as resnet*.")
    ] = None,
    where: Annotated[Many, typer.Option("--where", help="COLUMN=VALUE: keep rows with that value.")] = None,
    batch_size: Annotated[
        list[int] | None, typer.Option("--batch-size", min=1, help="Batch size of each file, if the file has none.")
    ] = None,
    devices: Annotated[
        int | None, typer.Option("--devices", min=1, help="Number of devices measured, if the file has none.")
    ] = None,
    precision: Annotated[
        Literal["fp32", "fp16", "int8"] | None,
        typer.Option("--precision", help="Precision of the run, if the file has none."),
    ] = None,
    p99_factor: Annotated[
        float | None, typer.Option("--p99-factor", min=1, help="Ratio of p99 to p50, if the file has no p99.")
    ] = None,
    memory_gib: Annotated[
        float | None, typer.Option("--memory-gib", min=0, help="Memory per replica, if the file has none.")
    ] = None,
    pick: Annotated[
        Literal["median", "slowest", "fastest"] | None, typer.Option("--pick", help="Row to use when several match.")
    ] = None,
    estimate: Annotated[
        Many,
        typer.Option("--estimate", help="Also estimate timings on this accelerator, with an error band."),
    ] = None,
    work: Annotated[
        Path | None, typer.Option("--work", help="CSV: member, flops_per_item, bytes_per_item, weight_bytes.")
    ] = None,
    skip_unusable: Skip = False,
) -> None:
    """Import published benchmark results as profiles, and estimate unmeasured devices.

    \b
    Example:
      coe import profiles timm benchmark-infer-amp-nchw-pt240-cu124-rtx3090.csv --accelerator RTX-3090 \\
          --precision fp16 --date 2024-08-21 --p99-factor 1.2 --member 'resnet*' -o profiles.yaml
      coe import profiles perf-analyzer b1.csv b8.csv --batch-size 1 --batch-size 8 --member resnet50 \\
          --accelerator T4 --memory-gib 2 --date 2026-11-01
    """
    from coe.members.profiling.importers import import_profiles
    from coe.members.profiling.importers.options import ProfileOptions

    names = tuple(member or ())
    asked = ProfileOptions(
        day=day,
        source=source,
        accelerator=accelerator,
        rename=_pairs("--rename", rename),
        member=names[0] if len(names) == 1 and "*" not in names[0] else None,
        members=() if kind in ("perf-analyzer", "mlperf-log", "vllm") and len(names) == 1 else names,
        accelerators=our_names("--only", only),
        where=_pairs("--where", where),
        batch_sizes=tuple(batch_size or ()),
        devices=devices,
        precision=precision,
        p99_factor=p99_factor,
        memory_gib=memory_gib,
        pick=pick,
        skip_unusable=skip_unusable,
    )
    found, notes = import_profiles(kind, paths, asked, tuple(estimate or ()), work)
    notify(notes)
    estimated = [p for p in found.profiles if p.origin == "estimated"]
    files.write(out, found, f"Imported by coe import profiles {kind} on {today()}.")
    estimates = f", {len(estimated)} of them estimated within a factor of {_worst(estimated):.2f}" if estimated else ""
    wrote(out, f"{len(found.profiles)} profiles{estimates}")


def speeds(
    paths: Annotated[list[Path], typer.Argument(metavar="FILE", help="JSON results for one server, plain or .gz.")],
    accelerator: Annotated[
        str, typer.Option("--accelerator", help="The server's GPU, such as L40S, or CPU, such as CPU-c7i.")
    ],
    devices: Annotated[int, typer.Option("--devices", min=1, help="The server's number of GPUs or vCPUs.")] = 1,
    model: Annotated[
        str | None, typer.Option("--model", help="Model name in coe.yaml; defaults to the name in the file.")
    ] = None,
    out: Out = Path("speeds.yaml"),
    skip_unusable: Skip = False,
) -> None:
    """Import LLM server benchmarks from vllm bench serve, AIPerf, GenAI-Perf or GuideLLM.

    Entries for other models and GPUs in the output file are kept. To use the file, set `timings: speeds.yaml` in
    coe.yaml.

    \b
    Example:
      coe import speeds c1.json c16.json c64.json --accelerator L40S --model qwen
    """
    from coe.members.profiling.importers.server_runs import imported_server
    from coe.types.servers import ServerSpeeds

    timed, skipped = imported_server(paths, model, accelerator, devices, today(), skip_unusable=skip_unusable)
    notify([f"skipped {problem}" for problem in skipped])
    files.write(out, (files.read(out, ServerSpeeds) if out.exists() else ServerSpeeds()).with_server(timed))
    wrote(
        out,
        f"{len(timed.runs)} runs of {timed.model} on {devices} x {timed.accelerator}; set `timings: {out}` in coe.yaml",
    )


def _worst(estimated: list[Profile]) -> float:
    return max(p.error_factor or 1.0 for p in estimated)


def _pairs(option: str, given: Many) -> dict[str, str]:
    """``KEY=VALUE`` options as a mapping; `InvalidInput` for one without an equals sign."""
    wrong = [Problem(option, "must be KEY=VALUE", f"'{text}'") for text in given or () if "=" not in text]
    if wrong:
        raise InvalidInput(wrong)
    return dict(text.split("=", 1) for text in given or ())


def predictions(
    kind: Annotated[str, typer.Argument(metavar="KIND", help="plain, or package.module:reader")],
    path: Annotated[Path, typer.Argument(metavar="PATH", help="Input file or folder.")],
    out: Out = Path("predictions.npz"),
    member: Annotated[Many, typer.Option("--member", help="Keep this model; repeat for more.")] = None,
    splits: Annotated[
        str, typer.Option("--splits", help="Fraction of the rows in each split.")
    ] = "calibration=0.5,certification=0.25,test=0.25",
    seed: Annotated[int, typer.Option("--seed", help="Random seed for the splits.")] = 0,
    extract: Annotated[
        str,
        typer.Option(
            "--extract", help="How to extract the answer from text: whole, letter, number, boxed, or a dotted path."
        ),
    ] = "whole",
    normalise: Annotated[
        str, typer.Option("--normalise", help="How to normalize answers: none, number, words, or a dotted path.")
    ] = "none",
    sample: Annotated[
        Sample,
        typer.Option(
            "--sample", help="distinct: duplicate rows count once; traffic: rows are a sample of real traffic."
        ),
    ] = "distinct",
    task: Annotated[str, typer.Option("--task", help="Data set to read, if the folder has several.")] = "",
    cost: Annotated[str, typer.Option("--cost", help="Which of its costs a reader of your own takes.")] = "",
    costs: Annotated[
        Path | None, typer.Option("--costs", help="Also write the costs of calls to this file.", callback=place)
    ] = None,
    drop_uncosted: Annotated[bool, typer.Option("--drop-uncosted", help="Skip models that have no cost.")] = False,
    complete: Annotated[
        float | None,
        typer.Option(
            "--complete",
            min=0,
            max=1,
            help="Skip models that answered less than this fraction, then items that lack an answer.",
        ),
    ] = None,
) -> None:
    """Import recorded predictions from a CSV, Parquet or NPZ file with one row per item.

    \b
    Example:
      coe import predictions plain answers.csv --extract number --normalise number
    """
    from coe.members.recorded import PredictionOptions, import_predictions

    asked = PredictionOptions(
        members=tuple(member or ()),
        splits=_shares(splits),
        seed=seed,
        extract=extract,
        normalise=normalise,
        sample=sample,
        task=task,
        cost=cost,
        uncosted="drop" if drop_uncosted else "refuse",
        complete=complete,
    )
    found = import_predictions(kind, path, asked)
    if costs is not None and found.costs is None:
        remedy = "remove --costs, or use a reader that records them"
        raise InvalidInput(Problem("--costs", "the input gives no costs of calls", remedy=remedy))

    notify(found.notes)
    files.write_predictions(out, found.table)
    wrote(out, f"{len(found.table.members)} models on {len(found.table.items)} items")

    if costs is not None and found.costs is not None:
        files.write(costs, found.costs, f"Imported by coe import predictions {kind} on {today()}.")
        wrote(costs, f"costs in {found.costs.unit}, from {found.costs.source}")


def _shares(text: str) -> dict[str, float]:
    """``calibration=0.5,test=0.5`` as numbers."""
    shares: dict[str, float] = {}
    for part in text.split(","):
        name, _, value = part.partition("=")
        try:
            shares[name.strip()] = float(value)
        except ValueError:
            raise InvalidInput(Problem("--splits", "must look like calibration=0.5,test=0.5", text)) from None
    return shares


app.command("predictions")(with_common_flags(predictions))
app.command("prices")(with_common_flags(prices))
app.command("profiles")(with_common_flags(profiles))
app.command("speeds")(with_common_flags(speeds))
app.command("lengths")(with_common_flags(lengths))
app.command("trace")(with_common_flags(trace))
