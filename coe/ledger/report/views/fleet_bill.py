"""A fleet's bill as text, as a page and as JSON."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from coe.cost import formatting
from coe.cost.shared_nodes import NodeParts
from coe.ledger.report.pricing.fleet_bill import FleetBill
from coe.ledger.report.views.fleet_plot import fleet_plot
from coe.ledger.report.views.html import card, page
from coe.ledger.report.views.sections import Section, Table, TableRow
from coe.ledger.report.views.text import in_text
from coe.types import Plan

BASELINES = "each project's baseline on nodes of its own"


@dataclass(frozen=True)
class FleetReport:
    """A fleet's bill, and what a reader needs to judge it.

    Attributes:
        name: The fleet's name.
        bill: Its cost.
        saving: The dollars saved by each source; empty if the saving cannot be divided.
        plans: The plan of each project that was served at the end of the period.
        shortfall: A sentence for each plan that missed its SLO.
        warnings: Sentences on what the figures lack or rest on.
    """

    name: str
    bill: FleetBill
    saving: Mapping[str, float]
    plans: Mapping[str, Plan]
    shortfall: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()

    def text(self) -> str:
        """Return the bill as plain text."""
        notes = [Section("notes", "Notes", sentences=self.warnings)] if self.warnings else []
        head = [f"{self._total}, {formatting.span(*self.bill.period)}.", self._verdict, *self.shortfall]
        return in_text(head, [self._services(), self._nodes(), *self._sources(), *notes])

    def page(self) -> str:
        """Return a self-contained page, which adds a plot of the nodes with their tenants."""
        caption = "The planned replicas at the peak. Ray may arrange them differently on the nodes of one type."
        return page(
            self.name,
            self._total,
            f"{formatting.span(*self.bill.period)}. {self._verdict}",
            [Section("tenants", "Tenants", sentences=(caption,)), self._services(), self._nodes(), *self._sources()],
            "coe report --json contains the same figures",
            faults=self.shortfall,
            warnings=self.warnings,
            cards=f"<div class=cards>{''.join(self._cards())}</div>\n",
            drawn={"tenants": f"<figure class=scroll>{fleet_plot(self.plans)}</figure>"},
        )

    def as_dict(self) -> dict[str, Any]:
        """Return the bill as JSON-compatible values."""
        bill = self.bill

        def rent(usd: NodeParts) -> dict[str, float]:
            return {"gpus_usd": usd.gpus, "vcpus_usd": usd.vcpus}

        services = {
            row.project: {
                "answers": row.answers,
                **rent(row.rent_usd),
                "fees_usd": row.fees_usd,
                "usd": row.usd,
                "baseline_usd": row.baseline_usd,
            }
            for row in bill.services
        }
        return {
            "fleet": self.name,
            "start_s": bill.period[0],
            "end_s": bill.period[1],
            "services": services,
            "idle": {**rent(bill.idle_usd), "usd": bill.idle_usd.total},
            "disks_and_addresses_usd": bill.charges_usd,
            "usd": bill.usd,
            "nodes": {row.node_type: {"node_hours": row.node_hours, "usd": row.rent_usd.total} for row in bill.nodes},
            "saved_usd": bill.saved_usd,
            "saved_usd_by_source": dict(self.saving),
            "notes": [*self.shortfall, *self.warnings],
        }

    @property
    def _total(self) -> str:
        return f"{formatting.usd(self.bill.usd)} in total"

    @property
    def _verdict(self) -> str:
        saved_usd = self.bill.saved_usd
        if self.bill.has_paid_nodes:
            return "No saving is stated, because the baselines could not each have the reserved or owned nodes."
        if saved_usd is None:
            unknown = ", ".join(row.project for row in self.bill.services if row.baseline_usd is None)
            return f"The saving is unknown, because the baseline of {unknown} has no cost at this load."
        return (
            f"About {formatting.usd(abs(saved_usd))} {'lost' if saved_usd < 0 else 'saved'} compared with {BASELINES}."
        )

    def _cards(self) -> Iterator[str]:
        bill = self.bill
        node_hours = formatting.node_hours(sum(row.node_hours for row in bill.nodes))
        yield card("rent", formatting.usd(bill.rent_usd.total), f"for {node_hours} node-hours", "")

        if bill.rent_usd.total:
            yield card("idle", formatting.percent(bill.idle_usd.total / bill.rent_usd.total), "of the rent", "")
        if bill.saved_usd is not None:
            label, tone = ("lost", "bad") if bill.saved_usd < 0 else ("saved", "good")
            yield card(label, formatting.usd(abs(bill.saved_usd)), f"against {BASELINES}", tone, "estimated")

    def _services(self) -> Section:
        bill = self.bill
        amounts: list[tuple[float | None, ...]] = [(*row.rent_usd, row.fees_usd, row.usd) for row in bill.services]
        labels = [(row.project, f"{row.answers:,}") for row in bill.services]

        amounts.append((*bill.idle_usd, None, bill.idle_usd.total))
        labels.append(("idle capacity", ""))
        if bill.charges_usd:
            amounts.append((None, None, None, bill.charges_usd))
            labels.append(("disks, addresses", ""))
        amounts.append((*bill.rent_usd, bill.fees_usd, bill.usd))
        labels.append(("= total", f"{sum(row.answers for row in bill.services):,}"))

        # GPUs and fees have a column only if there are any.
        columns = {name: index for index, name in enumerate(("GPUs", "vCPUs", "fees")) if amounts[-1][index]}
        columns["cost"] = 3
        rows = (
            TableRow((*label, *(self._usd(usd[i]) for i in columns.values())), "sum" if usd is amounts[-1] else "plain")
            for label, usd in zip(labels, amounts, strict=True)
        )

        table = Table(("service", "answers", *columns), "lr" + "r" * len(columns), tuple(rows))
        rule = "A service pays for its models' busy time and its routers' vCPUs."
        return Section("services", "By service", table, (rule,))

    def _nodes(self) -> Section:
        rows = (
            TableRow((row.node_type, formatting.node_hours(row.node_hours), self._usd(row.rent_usd.total)))
            for row in self.bill.nodes
        )
        return Section("nodes", "By instance type", Table(("instance type", "node-hours", "rent"), "lrr", tuple(rows)))

    def _sources(self) -> list[Section]:
        if not self.saving:
            return []

        rows = [TableRow((source, self._usd(usd))) for source, usd in self.saving.items()]
        rows.append(TableRow(("= total", self._usd(self.bill.saved_usd)), "sum"))
        rule = "The saving is divided in the proportions of the fleet's plan."
        return [Section("saving", "Saving by source", Table(("source", "saved"), "lr", tuple(rows)), (rule,))]

    def _usd(self, usd: float | None) -> str:
        """Format an amount with the decimals of the total, so that a reader can add the rows up."""
        decimals = len(formatting.usd(self.bill.usd).partition(".")[2])
        return "" if usd is None else formatting.usd_with(decimals, usd)
