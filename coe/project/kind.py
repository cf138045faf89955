"""The interface to the three kinds of project: classifiers, a gateway, and a gateway with self-hosted servers.

A command parses its options, calls one method of a `ProjectKind`, and prints the `Output`. `coe.Project` calls the
methods that return values instead. Kinds import what a method needs inside that method, because Ray and scipy take
seconds to load and most commands need neither.
"""

from __future__ import annotations

import json
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

from coe.errors import CoeError, InvalidInput, Problem
from coe.project.folder import Notify, ProjectFolder
from coe.types import ApiPrice, Offer
from coe.types.hardware import age_days, is_dated

if TYPE_CHECKING:
    from coe.project.consent import Actions
    from coe.project.running import RunningService
    from coe.types.billing import BillingPeriod, Export, Statement

Load = str | float | None
"""A load that overrides the planned one, such as ``"400/s"``."""

WhatIf = Mapping[str, Any] | None
"""Changes to `coe.yaml` that are only priced, such as ``{"p99": "100 ms"}``."""

Switch = Literal["rollback", "resume"]
"""A request to deploy and pin the previous release, or to end that pin."""

_LIST_PRICE_MARKETS = ("on_demand", "spot", "reserved")


@dataclass(frozen=True)
class Output:
    """The result of a command, ready to print."""

    prose: str = ""
    """Text for standard output, which is wrapped to the terminal's width."""
    verbatim: str = ""
    """JSON, YAML or a table for standard output, which is printed unwrapped after `prose`."""
    notes: Sequence[str] = ()
    """Messages for standard error."""
    failure: CoeError | None = None
    """The error to raise after printing, which sets the exit code."""


@dataclass(frozen=True)
class PlanOptions:
    """The options of `coe plan`."""

    what_ifs: Sequence[Mapping[str, str]] = ()
    against: Path | None = None
    max_increase: float | None = None
    """The fraction by which the cost per query may exceed that of the plan `against`."""
    write: Path | None = None
    measure: str | None = None
    svg: Path | None = None
    regions: str | None = None
    as_json: bool = False
    as_yaml: bool = False
    has_details: bool = False
    """Explain the plan in full, instead of on one screen."""
    trial: str | None = None
    """An instance type of which `measure` rents one node, and for which `write` adds a node group."""
    html: Path | None = None
    """The file for a page that compares the `what_ifs`."""


@dataclass(frozen=True)
class SimulateOptions:
    """The options of `coe simulate`."""

    load_per_s: float | None = None
    trace: Path | None = None
    scenario: Path | None = None
    seconds: float | None = None
    as_json: bool = False


@dataclass(frozen=True)
class BenchOptions:
    """The options of `coe bench`."""

    load_per_s: float | None = None
    seconds: float | None = None
    url: str | None = None
    token: str | None = None
    requests: Path | None = None


@dataclass(frozen=True)
class ReportOptions:
    """The options of `coe report`."""

    html: Path | None = None
    as_json: bool = False
    benched: bool = False
    """Report only the last run of `coe bench`."""
    all_plans: bool = False
    """List every plan that has been served."""
    labels: Path | None = None
    """A table of query IDs and their true labels."""
    lists_differing: bool = False
    """List the audited queries that the last tier answered differently."""
    has_details: bool = False
    """Print all sections, instead of one screen."""
    query_id: str | None = None
    """The item whose answer to explain, instead of the cost."""


class ProjectKind(ABC):
    """The operations on one kind of project. Methods raise `InvalidInput` for options that the kind does not have."""

    def __init__(self, project: ProjectFolder) -> None:
        self.project = project

    # --- Commands -----------------------------------------------------------------------------------------------------

    @abstractmethod
    def actions(self) -> Actions:
        """Return the code that the project runs and the keys that it sends, which need the user's consent."""

    @abstractmethod
    def check(self, *, svg: Path | None = None, as_json: bool = False) -> Output:
        """Validate the project and estimate its savings, without a cluster."""

    @abstractmethod
    def plan(self, options: PlanOptions, notify: Notify) -> Output:
        """Show which model runs on which instance type, and what that costs."""

    @abstractmethod
    def simulate(self, options: SimulateOptions) -> Output:
        """Simulate the plan's latency and cost on a virtual clock."""

    @abstractmethod
    def dashboard(self, load_per_s: float | None) -> Callable[[Notify], None]:
        """Return a function that serves the simulated plan's dashboard until interrupted. Its argument gets the URL."""

    @abstractmethod
    def up(
        self, *, local: bool = False, address: str | None = None, replace: bool = False, notify: Notify = lambda _: None
    ) -> RunningService:
        """Deploy the project and wait until it is ready."""

    def switch_release(
        self,
        switch: Switch,
        *,
        local: bool = False,
        address: str | None = None,
        replace: bool = False,
        notify: Notify = lambda _: None,
    ) -> RunningService:
        """Do as `up` does, but roll back to the previous release, or resume deploying the project's plan."""
        del local, address, replace, notify
        remedy = "restore the earlier coe.yaml, and deploy without this option"
        raise InvalidInput(Problem(f"--{switch}", "applies to classifiers, not to an LLM gateway", remedy=remedy))

    @abstractmethod
    def bench(self, options: BenchOptions) -> Output:
        """Run a load test against the deployed service."""

    @abstractmethod
    def report(self, options: ReportOptions) -> Output:
        """Show the service's cost so far, compared with its baseline."""

    @abstractmethod
    def charges(self, export: Export | None, period: BillingPeriod) -> Statement:
        """Return the charges of a period.

        Args:
            export: The cloud's billing export, whose amounts replace the plan's prices.
            period: The period.
        """

    def status(self, service: RunningService) -> str:
        """Describe the running service for `coe doctor`, apart from its cluster."""
        del service
        return ""

    # --- Values for `coe.Project`; their types depend on the kind -----------------------------------------------------

    @abstractmethod
    def estimate(self, load: Load, what_if: WhatIf) -> object:
        """Return the result that `check` prints."""

    @abstractmethod
    def find_plan(self, load: Load, what_if: WhatIf) -> object:
        """Return the result that `plan` prints."""

    @abstractmethod
    def cost_report(self) -> object:
        """Return the result that `report` prints."""


def json_text(value: object) -> str:
    """Format a value as the JSON that commands print."""
    return json.dumps(value, indent=1)


def written_files_note(folder: Path) -> str:
    """Return the note that lists the cluster files written to a folder."""
    names = ", ".join(sorted(path.name for path in folder.iterdir() if path.is_file()))
    return f"wrote {folder}: {names}; each file includes usage instructions"


def price_age_notes(prices: Iterable[Offer | ApiPrice]) -> list[str]:
    """Return a note on the age of the oldest list price, or nothing if no price is a list price."""
    list_prices = [price for price in prices if isinstance(price, ApiPrice) or price.market in _LIST_PRICE_MARKETS]
    list_prices = [price for price in list_prices if is_dated(price.source)]
    if not list_prices:
        return []

    oldest = min(list_prices, key=lambda price: price.date)
    days = age_days(oldest, datetime.now(UTC).date().isoformat())
    age = f" ({days} days old)" if days > 0 else ""
    return [f"\nPrices as of {oldest.date}{age}. To update them: coe import prices latest"]
