"""The command `coe build`."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from coe.cli.console import say, wrote
from coe.cli.legacy.options import refuse_gears
from coe.errors import InvalidInput, Problem
from coe.storage import files
from coe.types import Access, Audits, LedgerLimits, Plan, Scaling, Tracing
from coe.types.tables import PredictionTable


def build(
    plan_file: Annotated[Path, typer.Argument(metavar="PLAN")],
    predictions: Annotated[Path | None, typer.Option("--predictions")] = None,
    uncertified: Annotated[bool, typer.Option("--uncertified")] = False,
    ledger: Annotated[str | None, typer.Option("--ledger")] = None,
    ledger_limits: Annotated[Path | None, typer.Option("--ledger-limits")] = None,
    access: Annotated[Path | None, typer.Option("--access")] = None,
    live: Annotated[Path | None, typer.Option("--live")] = None,
    pin: Annotated[str | None, typer.Option("--pin", hidden=True)] = None,
    scaling: Annotated[Path | None, typer.Option("--scaling")] = None,
    audits: Annotated[Path | None, typer.Option("--audits")] = None,
    tracing: Annotated[Path | None, typer.Option("--tracing")] = None,
    host: Annotated[str, typer.Option("--host")] = "127.0.0.1",
    port: Annotated[int, typer.Option("--port", min=1, max=65535)] = 8000,
    grpc_port: Annotated[int | None, typer.Option("--grpc-port", min=1, max=65535)] = None,
    image: Annotated[str | None, typer.Option("--image")] = None,
    machine_image: Annotated[str | None, typer.Option("--machine-image")] = None,
    zone: Annotated[str | None, typer.Option("--zone")] = None,
    project: Annotated[str | None, typer.Option("--project")] = None,
    out: Annotated[Path, typer.Option("--out", "-o")] = Path("serve.yaml"),
) -> None:
    """Write a plan's serve.yaml or cluster files. Superseded by coe up and coe plan --write DIR."""
    if pin is not None:
        refuse_gears()

    from coe.cascade.certificates import verify_certificate
    from coe.deploy.build import header, live_config, serve_config, setup_here, write_folder

    plan = files.read(plan_file, Plan)
    table = None if predictions is None else files.read_predictions(predictions)
    if not uncertified:
        verify_certificate(plan.cascade, table)

    if live is not None:
        config = live_config(plan, files.yaml_mapping(live))
    else:
        config = serve_config(
            plan,
            ledger_dir=ledger,
            ledger=None if ledger_limits is None else files.read(ledger_limits, LedgerLimits),
            access=None if access is None else _read_access(access),
            scaling=None if scaling is None else files.read(scaling, Scaling),
            audits=None if audits is None else _read_audits(audits, plan, table),
            tracing=None if tracing is None else files.read(tracing, Tracing),
            host=host,
            port=port,
            grpc_port=grpc_port,
        )

    if out.suffix in (".yaml", ".yml"):
        comment = "".join(f"# {line}\n" for line in header(plan).splitlines())
        files.write_text(out, comment + files.to_yaml(config))
        wrote(out, f"{len(plan.placements)} deployments and the router; run it with: serve run {out}")
        return

    is_traced = tracing is not None
    setup = setup_here(image=image, machine_image=machine_image, zone=zone, project=project, is_traced=is_traced)
    for note in write_folder(plan, config, out, setup):
        say(note)
    wrote(out, ", ".join(sorted(path.name for path in out.glob("*.yaml"))))


def _read_access(path: Path) -> Access:
    """Read access settings, and resolve their token file relative to them."""
    access = files.read(path, Access)
    if access.tokens is None:
        return access
    return access.model_copy(update={"tokens": str((path.parent / access.tokens).resolve())})


def _read_audits(path: Path, plan: Plan, table: PredictionTable | None) -> Audits:
    """Read audit settings. Predictions are required only if neither they nor the certificate set an alert threshold."""
    from coe.router.audits import audits_can_refute, with_alert_threshold

    audits = files.read(path, Audits)
    if table is not None:
        return with_alert_threshold(audits, plan, table)

    if audits.alarm_above is None and not audits_can_refute(plan.cascade):
        raise InvalidInput(Problem("--predictions", "is required to set the alert threshold of audits"))
    return audits
