"""Compare the monthly rent of cascades and of the reference model under recorded loads, fixed and autoscaled.

    python -m benchmarks.planning.autoscaling --data DATA [--trace NAME ...] [--load 100 1000] [--json OUT]

`benchmarks.planning.imagenet_service` describes the models, the offers and the SLO. Each
CSV file in `DATA/trace_days` is scaled to each mean load; its bins of 0 are taken as gaps in the recording. Both sides
get their own hardware and target utilization, as in `coe check`. The target is chosen on the first half of a trace.
The shares of requests above capacity and of late requests are those of the second half. If they exceed their limits,
the table has the lower target that `coe check` then advises; --utilization prices it. A target that misses the SLO
there is lowered; "held out" is the share of late requests before that.

"Fractions of GPUs" is the price of the cascade's busy time in full batches, on the hardware of its autoscaled plan and
at the same target utilization, without routers: what renting by the millisecond would cost.
"""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from dataclasses import replace
from itertools import product
from pathlib import Path

from benchmarks.figures import publish
from benchmarks.planning.imagenet_service import ImageNetService, add_arguments
from coe.cli.console import quiet_solver
from coe.ledger.report.views.month import node_ranges
from coe.placement.month import with_month
from coe.placement.month_search import cheapest_plan
from coe.placement.request import PlanRequest
from coe.project.load.curve import read_load
from coe.project.load.settings import LoadSettings
from coe.types import Cascade, Scaling
from coe.types.loads import LoadCurve, Month


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_arguments(parser)
    parser.add_argument("--trace", nargs="+", help="names in DATA/trace_days, or paths of other files (default: all)")
    parser.add_argument("--load", type=float, nargs="+", default=[1000], help="mean images/s")
    parser.add_argument("--precision", choices=("float32", "float16"), default="float16")
    parser.add_argument("--utilization", type=float, help="a fixed target utilization for both sides, such as 0.6")
    args = parser.parse_args()

    service = ImageNetService.load(args)
    scaling = Scaling(target_utilization=args.utilization)
    traces = trace_paths(args.data / "trace_days", args.trace)

    rows = []
    with quiet_solver():
        for cloud, path, mean_per_s in product(args.cloud, traces, args.load):
            load = read_load(path, LoadSettings(file=path.name, mean=mean_per_s, zero_is_gap=True))
            inputs = service.inputs(cloud, args.precision, load.peak_per_s)
            months = {kind: month_of(cascade, inputs, load, scaling) for kind, cascade in service.cascades.items()}

            for kind, month in months.items():
                setting = {"cloud": cloud, "trace": path.stem, "mean images/s": f"{mean_per_s:,.0f}", "kind": kind}
                rows.append({**setting, **cost_figures(month, months["single"]), **headroom_figures(month)})
    publish("autoscaling", rows, args.json)


def trace_paths(folder: Path, names: Sequence[str] | None) -> list[Path]:
    """Return the files of the named traces, or all in the folder."""
    if names is None:
        return sorted(folder.glob("*.csv"))
    return [Path(name) if Path(name).is_file() else folder / f"{name}.csv" for name in names]


def cost_figures(month: Month, single: Month) -> dict[str, float]:
    """Return one side's monthly dollars, and their ratio to those of the single model."""
    autoscaled = month.autoscaled
    return {
        "fixed fleet": round(month.fixed.usd),
        "autoscaled": round(autoscaled.usd),
        "fractions of GPUs": round(autoscaled.busy_usd / autoscaled.target_utilization),
        "of single": autoscaled.usd / single.autoscaled.usd,
    }


def month_of(cascade: Cascade, inputs: PlanRequest, load: LoadCurve, scaling: Scaling) -> Month:
    """Return a cascade's month on its cheapest hardware."""
    request = replace(inputs.for_cascades(cascade), load=load, scaling=scaling)
    peak_plan = cheapest_plan(request)
    assert peak_plan is not None

    month = with_month(peak_plan, request).month
    assert month is not None
    return month


def headroom_figures(month: Month) -> dict[str, str]:
    """Return one side's target utilization, its results on the second half of the trace, and its nodes."""
    figures = {"utilization": f"{month.autoscaled.target_utilization:.0%}"}
    figures["above capacity, whole trace"] = f"{month.autoscaled.above_capacity:.3%}"
    if (headroom := month.headroom) is not None:
        figures["above capacity"] = f"{headroom.above_capacity:.3%}"
        figures["late"] = f"{headroom.late:.3%}"
        figures["late, held out"] = f"{headroom.first_choice_late or headroom.late:.3%}"
        figures["advised afterward"] = "" if headroom.advised is None else f"{headroom.advised:.0%}"
    return {**figures, "nodes": node_ranges(month.autoscaled)}


if __name__ == "__main__":
    main()
