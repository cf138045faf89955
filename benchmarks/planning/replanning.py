"""Measure whether serving and replanning lead from wrong estimates to the right plan and the right baseline.

    python -m benchmarks.planning.replanning [--projects 50] [--first-seed 1000] [--shapes] [--json OUT]

Each seeded project has two or three GPU types. Its true times are 0.4 to 2.5 times the estimates, drawn for each model
and GPU type. With `--shapes`, the time per call and the time per item get separate factors.

A round serves the planned load in virtual time with the true times, and plans again from the ledger as `coe check`
does. After three rounds, the plan is simulated with the true times, and a fourth round must leave it unchanged.
A project is drawn again if it has no plan with the estimates, or none with the true times.
"""

from __future__ import annotations

import argparse
import itertools
from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace

import numpy as np

import coe
from benchmarks.figures import publish
from benchmarks.planning.small_projects import CPU_TYPES, GPU_TYPES, TABLE, contested_project
from coe.cli.console import quiet_solver
from coe.cost.estimate import COUNTED_ERROR, HEADROOM
from coe.errors import Infeasible
from coe.report.summarise import gather, summarised
from coe.report.types import Report
from coe.scheduler.baseline import cheapest_single_model
from coe.scheduler.corrections import batch_curves, corrected_profiles, reweighted
from coe.scheduler.evidence import ServedTraffic, model_version
from coe.scheduler.fleet import cheapest_fleet
from coe.scheduler.reach_evidence import updated_reaches
from coe.scheduler.request import SPLIT, PlanRequest
from coe.scheduler.schedule import schedule
from coe.scheduler.stored_timings import Estimates
from coe.scheduler.timing_evidence import updated_timings
from coe.simulator import verify
from coe.simulator.arrivals import poisson, stream
from coe.simulator.trial import Trial
from coe.types import BatchTiming, Plan, Profile, Profiles
from coe.types.billing import DAY_S
from coe.types.observations import Observations

ROUNDS = 3
QUERIES = 50_000
FACTORS = (0.4, 2.5)


@dataclass(frozen=True)
class MisestimatedProject:
    """A request whose profiles are estimates, and the true profiles."""

    request: PlanRequest
    truth: Profiles

    def plan(self, observations: Observations) -> Plan:
        """Return the plan that `coe check` finds with these measurements."""
        request = replace(
            self.request,
            profiles=corrected_profiles(self.request.profiles, observations.timings),
            sample=reweighted(self.request.sample, observations.reaches),
        )
        plan = schedule(request)
        return plan.model_copy(update={"batch_curves": batch_curves(plan, request.profiles, request.prices)})

    def serve(self, plan: Plan, seed: int) -> tuple[ServedTraffic, Report]:
        """Serve the planned load with the true times."""
        rate_per_s = plan.workload.rate_per_s
        arrival_s = poisson(stream(seed, "arrivals"), rate_per_s, QUERIES / rate_per_s)
        run = Trial(plan, self.truth, self.request.sample).run(arrival_s, seed=seed, with_records=True)

        ledger = gather(plan, run.records)
        traffic = ServedTraffic(plan, ledger.totals, ledger.window.end_s, ledger.window.seconds)
        return traffic, summarised(plan, ledger)

    def observe(self, known: Observations, traffic: list[ServedTraffic]) -> Observations:
        """Return the measurements after this traffic, which is in time order."""
        members = [member for served in traffic for member in served.plan.pool.members]
        versions = {member.name: model_version(member, str(member.sha256)) for member in members}
        return Observations(
            timings=updated_timings(known.timings, traffic, Estimates(self.request.profiles, versions)),
            reaches=updated_reaches(known.reaches, traffic, self.request.sample).reaches,
        )

    def with_true_times(self, node_types: Collection[str] | None = None) -> PlanRequest:
        """Return the request with the true times, for these instance types or for all."""
        offers = [o for o in self.request.prices.offers if node_types is None or o.node_type in node_types]
        prices = self.request.prices.model_copy(update={"offers": tuple(offers)})
        return replace(self.request, profiles=self.truth, prices=prices)

    def meets_slo(self, plan: Plan) -> bool:
        """Return whether a plan meets its SLO with the true times."""
        return verify.judged(plan, self.truth, self.request.sample).kept


@dataclass(frozen=True)
class Outcome:
    """One project's result. Costs are multiples of the cheapest plan with the true times of the types that ran."""

    first_meets_slo: bool
    meets_slo: bool
    first_cost: float
    cost: float
    cost_over_all_types: float
    first_baseline_is_close: bool
    first_estimate_is_close: bool
    baseline_is_close: bool
    baseline_has_run: bool
    changes: int
    is_steady: bool


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--projects", type=int, default=50)
    parser.add_argument("--first-seed", type=int, default=1000)
    parser.add_argument("--shapes", action="store_true")
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    outcomes = list(itertools.islice(_outcomes(args.first_seed, has_other_shapes=args.shapes), args.projects))

    def count(field: str) -> int:
        return sum(getattr(outcome, field) for outcome in outcomes)

    first = {
        "plan": "estimated",
        "meet the SLO": count("first_meets_slo"),
        "mean cost": count("first_cost") / len(outcomes),
        "baseline close, as planned": count("first_estimate_is_close"),
        "baseline close, as reported": count("first_baseline_is_close"),
    }
    last = {
        "plan": f"after {ROUNDS} rounds",
        "meet the SLO": count("meets_slo"),
        "mean cost": count("cost") / len(outcomes),
        "highest cost": max(outcome.cost for outcome in outcomes),
        "mean cost, all types known": count("cost_over_all_types") / len(outcomes),
        "baseline close, as reported": count("baseline_is_close"),
        "baseline on a type that ran": count("baseline_has_run"),
        "of these, close": sum(outcome.baseline_is_close for outcome in outcomes if outcome.baseline_has_run),
        "mean changes of plan": count("changes") / len(outcomes),
        "unchanged by a further round": count("is_steady"),
    }
    publish(f"replanning of {len(outcomes)} projects", [first, last], args.json)


def _outcomes(first_seed: int, *, has_other_shapes: bool) -> Iterator[Outcome]:
    for seed in itertools.count(first_seed):
        project = draw_project(seed, has_other_shapes=has_other_shapes)
        with quiet_solver():
            if cheapest_fleet(project.request).best is None or cheapest_fleet(project.with_true_times()).best is None:
                continue
            outcome = replan(project, seed)

        if not (outcome.meets_slo and outcome.baseline_is_close and outcome.is_steady and outcome.cost <= 1.1):
            print(f"seed {seed}: {outcome}", flush=True)
        yield outcome


def draw_project(seed: int, *, has_other_shapes: bool = False) -> MisestimatedProject:
    """Return a project with a choice of cascades, whose SLO leaves room for the error of its estimates."""
    project = contested_project(2 * seed)
    rng = np.random.default_rng([seed, 4])
    types = [*rng.choice(GPU_TYPES, rng.integers(2, 4), replace=False).tolist(), CPU_TYPES[1]]
    prices = coe.machines(types)

    devices = {device.accelerator for offer in prices.offers for device in (offer, offer.cpu_side)}
    profiles = [profile for profile in project.profiles.profiles if profile.accelerator in devices]

    # A model has the same error on all vCPUs.
    factors: dict[tuple[str, str], tuple[float, float]] = {}
    truth = []
    for profile in profiles:
        per_call, per_item = np.exp(rng.uniform(*np.log(FACTORS), size=2)).tolist()
        drawn = (per_call if has_other_shapes else per_item, per_item)
        device = "CPU" if profile.accelerator.startswith("CPU") else profile.accelerator
        truth.append(_true_profile(profile, *factors.setdefault((profile.member, device), drawn)))

    latency_s = project.workload.latency_s * COUNTED_ERROR / (profiles[0].error_factor or 1.0)
    request = replace(
        project.request,
        sample=TABLE.split(SPLIT),
        profiles=Profiles(profiles=tuple(map(_estimate, profiles))),
        prices=prices,
        workload=project.workload.model_copy(update={"latency_s": latency_s}),
        is_price_only=False,
        has_reasons=True,
    )
    return MisestimatedProject(request, Profiles(profiles=tuple(truth)))


def _estimate(profile: Profile) -> Profile:
    timings = tuple(t.model_copy(update={"latency_p99_s": COUNTED_ERROR * t.latency_p50_s}) for t in profile.timings)
    return profile.model_copy(update={"timings": timings, "origin": "estimated", "error_factor": COUNTED_ERROR})


def _true_profile(profile: Profile, call_factor: float, item_factor: float) -> Profile:
    first, last = profile.timings[0], profile.timings[-1]
    item_s = (last.latency_p50_s - first.latency_p50_s) / (last.batch_size - first.batch_size)
    call_s = first.latency_p50_s - first.batch_size * item_s

    seconds = {t.batch_size: call_factor * call_s + item_factor * item_s * t.batch_size for t in profile.timings}
    timings = tuple(BatchTiming(batch_size=n, latency_p50_s=s, latency_p99_s=HEADROOM * s) for n, s in seconds.items())
    return profile.model_copy(update={"timings": timings, "origin": "measured", "error_factor": None})


def replan(project: MisestimatedProject, seed: int) -> Outcome:
    """Serve and replan a project, and compare its first and its last plan with those for the true times."""
    observations = Observations()
    plans = [project.plan(observations)]
    traffic: list[ServedTraffic] = []
    reports = []

    for number in range(ROUNDS + 1):
        served, report = project.serve(plans[-1], seed + number)
        traffic.append(replace(served, end_s=number * DAY_S))
        reports.append(report)

        known, observations = observations, project.observe(observations, traffic)
        try:
            plans.append(plans[-1] if observations == known else project.plan(observations))
        except Infeasible:  # The running plan stays.
            plans.append(plans[-1])

    first, plan = plans[0], plans[ROUNDS]
    used = project.with_true_times({node.node_type for served in plans[:-1] for node in served.nodes})
    best = cheapest_fleet(used).best or cheapest_fleet(project.with_true_times()).best
    best_of_all = cheapest_fleet(project.with_true_times()).best
    assert best is not None
    assert best_of_all is not None

    first_types = project.with_true_times({node.node_type for node in first.nodes})
    return Outcome(
        first_meets_slo=project.meets_slo(first),
        meets_slo=project.meets_slo(plan),
        first_cost=first.cost.usd_per_hour_allocation / best.allocation_usd_per_hour,
        cost=plan.cost.usd_per_hour_allocation / best.allocation_usd_per_hour,
        cost_over_all_types=plan.cost.usd_per_hour_allocation / best_of_all.allocation_usd_per_hour,
        first_baseline_is_close=_is_close(_reported_usd_per_hour(reports[0]), first_types),
        first_estimate_is_close=_is_close(first.baseline and first.baseline.cost.usd_per_hour_allocation, first_types),
        baseline_is_close=_is_close(_reported_usd_per_hour(reports[ROUNDS]), used),
        baseline_has_run=plan.baseline is None or any(curve.is_baseline for curve in plan.batch_curves),
        changes=sum(_fleet(before) != _fleet(after) for before, after in itertools.pairwise(plans)),
        is_steady=_fleet(plans[-1]) == _fleet(plan),
    )


def _reported_usd_per_hour(report: Report) -> float | None:
    return None if report.baseline is None or report.baseline.usd is None else report.baseline.usd / report.window.hours


def _is_close(usd_per_hour: float | None, request: PlanRequest) -> bool:
    """Return whether a baseline's rent is within one node or 10% of the large model's own cheapest plan."""
    single = cheapest_single_model(request, ["large"])
    if single is None or usd_per_hour is None:
        return single is None and usd_per_hour is None

    node_usd_per_hour = max(request.prices.offer(name).usd_per_hour for name, n in single.solution.nodes.items() if n)
    return (
        abs(usd_per_hour - single.allocation_usd_per_hour)
        <= max(node_usd_per_hour, 0.1 * single.allocation_usd_per_hour) + 1e-6
    )


def _fleet(plan: Plan) -> tuple[object, ...]:
    return plan.cascade.tiers, [(p.deployment, p.replicas, p.share, p.batch_size) for p in plan.placements]


if __name__ == "__main__":
    main()
