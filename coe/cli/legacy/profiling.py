"""The command `coe profile`, which times models on the nodes of a cluster, and hosted models from this machine."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any

import typer
from numpy.typing import NDArray

from coe.cli.console import Out, say, today, wrote
from coe.cli.legacy.options import PricesFile, split_names
from coe.errors import InvalidInput, Problem
from coe.storage import files
from coe.types import Pool, Prices, Profile, Profiles


def profile(
    pool: Annotated[Path, typer.Argument()],
    prices: PricesFile,
    address: Annotated[str | None, typer.Option("--address", envvar="RAY_ADDRESS")] = None,
    data: Annotated[Path | None, typer.Option("--data")] = None,
    batch_sizes: Annotated[str, typer.Option("--batch-sizes")] = "1,2,4,8,16,32",
    min_runs: Annotated[int, typer.Option("--min-runs", min=3)] = 100,
    max_seconds: Annotated[float, typer.Option("--max-seconds", min=0.01)] = 2.0,
    resume: Annotated[bool, typer.Option("--resume", help="Keep the profiles of an interrupted run.")] = False,
    requests: Annotated[int, typer.Option("--requests", min=1, help="Maximum requests per hosted model.")] = 200,
    yes: Annotated[bool, typer.Option("--yes", help="Approve the requests to hosted models at any cost.")] = False,
    max_usd: Annotated[
        float | None, typer.Option("--max-usd", min=0, help="Approve the requests to hosted models up to this cost.")
    ] = None,
    out: Out = Path("profiles.yaml"),
) -> None:
    """Profile models on the nodes of a cluster, and hosted models. Superseded by coe plan --measure ADDRESS."""
    from coe.cost.fees import hosted_model
    from coe.data.dataset import read_data
    from coe.profiling.quote import refuse_unlisted

    sizes = _parse_batch_sizes(batch_sizes)
    models = files.read(pool, Pool)
    price_list = files.read_prices(prices)
    refuse_unlisted(models, price_list, str(prices))

    folder = pool.resolve().parent
    sample = None if data is None else read_data(data).x
    checkpoint = _Checkpoint(out.with_suffix(".partial.yaml"), resume=resume)

    # A missing cluster must be reported before any request is paid for.
    hosted = tuple(member for member in models.members if hosted_model(member, price_list) is not None)
    cluster_address = _cluster_address(address) if len(hosted) < len(models.members) else None

    profiles: tuple[Profile, ...] = ()
    if hosted:
        hosted_pool = models.model_copy(update={"members": hosted})
        budget = _Budget(requests, max_usd, is_approved=yes)
        profiles += _profile_hosted_models(hosted_pool, folder, price_list, sample, budget, checkpoint)

    if cluster_address is not None:
        from coe.deploy.profile import profile_members

        profiles += profile_members(
            models,
            folder,
            price_list,
            cluster_address,
            batch_sizes=sizes,
            min_runs=min_runs,
            max_s=max_seconds,
            today=today(),
            sample=sample,
            known=checkpoint.profiles,
            keep=checkpoint.add,
        ).profiles

    files.write(out, Profiles(profiles=profiles), f"Measured on {today()}.")
    checkpoint.path.unlink(missing_ok=True)
    wrote(out, f"{len(profiles)} profiles")


class _Checkpoint:
    """A file with the profiles that are complete, from which an interrupted run resumes."""

    def __init__(self, path: Path, *, resume: bool) -> None:
        self.path = path
        self.profiles = files.read(path, Profiles).profiles if resume and path.exists() else ()

    def add(self, new: Profile) -> None:
        """Store a profile, replacing an older one of the same model and accelerator."""
        others = [old for old in self.profiles if (old.member, old.accelerator) != (new.member, new.accelerator)]
        self.profiles = (*others, new)
        files.write(self.path, Profiles(profiles=self.profiles), "Incomplete. Continue with --resume.")


@dataclass(frozen=True)
class _Budget:
    """The user's limits on requests to hosted models."""

    requests_per_model: int
    max_usd: float | None
    is_approved: bool

    def runs_per_batch_size(self) -> int:
        """Return the number of timed batches of each size that the request limit allows."""
        from coe.profiling.hosted import BATCH_SIZES
        from coe.profiling.quote import MIN_RUNS, WARM_UP_RUNS

        min_requests = (MIN_RUNS + WARM_UP_RUNS) * sum(BATCH_SIZES)
        if self.requests_per_model < min_requests:
            rule = f"must be at least {min_requests} to time every batch size {MIN_RUNS} times"
            raise InvalidInput(Problem("--requests", rule, str(self.requests_per_model)))
        return self.requests_per_model // sum(BATCH_SIZES) - WARM_UP_RUNS

    def check(self, estimated_usd: float) -> None:
        """Raise `InvalidInput` unless the user has approved this cost."""
        if self.max_usd is not None and estimated_usd > self.max_usd:
            rule = f"is below the estimated cost of ${estimated_usd:.4f}"
            remedy = f"raise it, or lower --requests (now {self.requests_per_model})"
            raise InvalidInput(Problem("--max-usd", rule, f"{self.max_usd:g}", remedy))

        if estimated_usd > 0 and self.max_usd is None and not self.is_approved:
            rule = f"would send paid requests for about ${estimated_usd:.4f}"
            raise InvalidInput(Problem("coe profile", rule, remedy="approve them with --yes, or with --max-usd AMOUNT"))


def _profile_hosted_models(
    pool: Pool, folder: Path, prices: Prices, sample: NDArray[Any] | None, budget: _Budget, checkpoint: _Checkpoint
) -> tuple[Profile, ...]:
    """Time a pool of hosted models. Nothing is sent unless the estimated cost is approved."""
    from coe.profiling.hosted import BATCH_SIZES, measured_before, profile_hosted
    from coe.profiling.quote import quotes

    stored = [measured_before(member, folder, checkpoint.profiles) for member in pool.members]
    pending = tuple(member for member, previous in zip(pool.members, stored, strict=True) if previous is None)
    if not pending:
        return tuple(previous for previous in stored if previous is not None)

    if sample is None:
        names = ", ".join(member.name for member in pending)
        raise InvalidInput(Problem("--data", f"is required, because hosted models are timed on real items: {names}"))

    runs = budget.runs_per_batch_size()
    estimates = quotes(pool.model_copy(update={"members": pending}), folder, prices, sample, BATCH_SIZES, runs)
    for estimate in estimates:
        say(str(estimate))
    budget.check(sum(estimate.usd for estimate in estimates))

    return profile_hosted(
        pool,
        folder,
        prices,
        sample,
        runs=runs,
        today=today(),
        known=checkpoint.profiles,
        keep=checkpoint.add,
        most_usd=budget.max_usd,
    ).profiles


def _cluster_address(address: str | None) -> str:
    """Return the given address, or else that of the running local cluster."""
    from coe.deploy.local_cluster import current

    if address is not None:
        return address

    cluster = current()
    if cluster is None:
        remedy = "start one: coe cluster up FLEET"
        raise InvalidInput(Problem("--address", "no Ray cluster is specified", remedy=remedy))
    return cluster.address


def _parse_batch_sizes(text: str) -> list[int]:
    """Return the distinct sizes of `--batch-sizes`, in ascending order."""
    sizes = split_names(text)
    if not all(size.isdecimal() and int(size) > 0 for size in sizes):
        raise InvalidInput(Problem("--batch-sizes", "must be positive integers, such as 1,8,32", text))
    return sorted({int(size) for size in sizes})
