"""The verbs that import published measurements and prices: `coe import ...`."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Literal

import typer

from coe.cli.console import Out, today, with_common_flags, wrote
from coe.cli.import_options import Day, Many, Skip, Source, our_names, tell
from coe.cli.main import OPTIONS
from coe.cli.prices import prices
from coe.cli.request_traces import lengths, trace
from coe.errors import InvalidInput, Problem
from coe.storage import files
from coe.types import Profile
from coe.types.tables import Sample

app = typer.Typer(
    name="import",
    help="Read what others recorded or published: predictions, prices, profiles, speeds, traces.\n\n"
    "\b\nExample:\n  coe import predictions plain answers.csv",
    no_args_is_help=True,
    **OPTIONS,
)


def profiles(
    kind: Annotated[
        str,
        typer.Argument(
            metavar="KIND",
            help="timm, mlperf-log, batch-latency, perf-analyzer, vllm, yaml, or package.module:reader",
        ),
    ],
    paths: Annotated[list[Path], typer.Argument(metavar="FILE...", help="Files of that kind, plain or .gz.")],
    out: Out = Path("profiles.yaml"),
    day: Day = None,
    source: Source = None,
    accelerator: Annotated[
        str | None, typer.Option("--accelerator", help="What it was measured on, where the file does not say.")
    ] = None,
    rename: Annotated[
        Many, typer.Option("--rename", help="LABEL=NAME: what a device label of the file stands for.")
    ] = None,
    only: Annotated[Many, typer.Option("--only", help="Keep this accelerator.")] = None,
    member: Annotated[
        Many, typer.Option("--member", help="Which model it is, or which to keep; resnet* keeps several.")
    ] = None,
    where: Annotated[Many, typer.Option("--where", help="COLUMN=VALUE: keep rows with that value.")] = None,
    batch_size: Annotated[
        list[int] | None, typer.Option("--batch-size", min=1, help="Of each file, where it does not say.")
    ] = None,
    devices: Annotated[
        int | None, typer.Option("--devices", min=1, help="Of the system measured, where it does not say.")
    ] = None,
    precision: Annotated[
        Literal["fp32", "fp16", "int8"] | None, typer.Option("--precision", help="At which it ran, where not said.")
    ] = None,
    p99_factor: Annotated[
        float | None, typer.Option("--p99-factor", min=1, help="p99 / p50, where the file has no p99.")
    ] = None,
    memory_gib: Annotated[
        float | None, typer.Option("--memory-gib", min=0, help="What one replica takes, where not said.")
    ] = None,
    pick: Annotated[
        Literal["median", "slowest", "fastest"] | None, typer.Option("--pick", help="Which of several rows counts.")
    ] = None,
    estimate: Annotated[
        Many,
        typer.Option("--estimate", help="Also estimate members on this accelerator, labelled, with an error band."),
    ] = None,
    work: Annotated[
        Path | None, typer.Option("--work", help="CSV: member, flops_per_item, bytes_per_item, weight_bytes.")
    ] = None,
    skip_unusable: Skip = False,
) -> None:
    """Read published measurements into profiles of ours, and estimate the devices that nobody measured.

    \b
    Example:
      coe import profiles timm benchmark-infer-amp-nchw-pt240-cu124-rtx3090.csv --accelerator RTX-3090 \\
          --precision fp16 --date 2024-08-21 --p99-factor 1.2 --member 'resnet*' -o profiles.yaml
      coe import profiles perf-analyzer b1.csv b8.csv --batch-size 1 --batch-size 8 --member resnet50 \\
          --accelerator T4 --memory-gib 2 --date 2026-11-01
    """
    from coe.profiling.importers import import_profiles
    from coe.profiling.importers.options import ProfileOptions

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
    tell(notes)
    estimated = [p for p in found.profiles if p.origin == "estimated"]
    files.write(out, found, f"Imported by coe import profiles {kind} on {today()}.")
    estimates = f", {len(estimated)} of them estimated within a factor of {_worst(estimated):.2f}" if estimated else ""
    wrote(out, f"{len(found.profiles)} profiles{estimates}")


def speeds(
    paths: Annotated[list[Path], typer.Argument(metavar="FILE...", help="JSON results of one server, plain or .gz.")],
    accelerator: Annotated[str, typer.Option("--accelerator", help="Its card, such as L40S; or CPU-c7i.")],
    devices: Annotated[int, typer.Option("--devices", min=1, help="Its cards, or its vCPUs.")] = 1,
    model: Annotated[str | None, typer.Option("--model", help="Its name in coe.yaml; by default the file's.")] = None,
    out: Out = Path("speeds.yaml"),
    skip_unusable: Skip = False,
) -> None:
    """Read a language-model server's speed from results of vllm bench serve, AIPerf, GenAI-Perf or GuideLLM.

    Other models and cards in the written file are kept. Name it in coe.yaml: `timings: speeds.yaml`.

    \b
    Example:
      coe import speeds c1.json c16.json c64.json --accelerator L40S --model qwen
    """
    from coe.profiling.importers.server_runs import imported_server
    from coe.types.servers import ServerSpeeds

    timed, skipped = imported_server(paths, model, accelerator, devices, today(), skip_unusable=skip_unusable)
    tell([f"left out {problem}" for problem in skipped])
    files.write(out, (files.read(out, ServerSpeeds) if out.exists() else ServerSpeeds()).with_server(timed))
    wrote(
        out, f"{len(timed.runs)} runs of {timed.model} on {devices} x {timed.accelerator}; in coe.yaml `timings: {out}`"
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
    path: Annotated[Path, typer.Argument(metavar="PATH", help="A folder or a file of that kind.")],
    out: Out = Path("predictions.npz"),
    member: Annotated[Many, typer.Option("--member", help="Keep this model; repeat for more.")] = None,
    splits: Annotated[
        str, typer.Option("--splits", help="Shares of the splits.")
    ] = "calibration=0.5,certification=0.25,test=0.25",
    seed: Annotated[int, typer.Option("--seed", help="Of the draw of the splits.")] = 0,
    extract: Annotated[
        str, typer.Option("--extract", help="Answer within a text: whole, letter, number, boxed, or a dotted path.")
    ] = "whole",
    normalise: Annotated[
        str, typer.Option("--normalise", help="Spelling of an answer: none, number, words, or a dotted path.")
    ] = "none",
    sample: Annotated[
        Sample, typer.Option("--sample", help="distinct: copies count once; traffic: rows drawn as requests come.")
    ] = "distinct",
) -> None:
    """Read predictions that somebody recorded: a CSV, Parquet or NPZ file with a row per item.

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
    )
    found = import_predictions(kind, path, asked)
    tell(found.notes)
    files.write_predictions(out, found.table)
    wrote(out, f"{len(found.table.members)} members on {len(found.table.items)} items")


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
