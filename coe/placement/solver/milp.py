"""The placement problem as a mixed-integer linear program (MILP), solved by HiGHS through SciPy.

The program rents nodes, fills them with replicas and divides each member's load among its replicas, at the lowest
cost per hour. It is a capacitated facility location problem with side constraints.

Indices:
    m       a member, in tier t(m)
    k       a class of queries; only language models have more than one (by request length)
    o       an offer, that is, an instance type
    c       a column: one way to run a member, with an offer, a batch size and a share s_c of its GPUs or vCPUs

Parameters:
    d_mk    the demand in items/s; d_m is its sum over all classes
    e_vm    the demand of member m while voter v is down
    q_ck    the throughput of one busy replica; q_c is that for the member's mix of classes
    u, u'   the target utilization, and the highest utilization after the loss of a node
    p_c     the number of replicas that fit on one node
    h_c     the vCPU seconds that a GPU replica needs to decode one item
    g_c, H  the memory that a replica takes of its node, and that of Ray's head and the routers
    w_c     the part of a GPU that a replica must reserve for its memory
    R, v_o  the number of routers, and the vCPUs that each takes on a node of offer o
    N_o     the fewest nodes of offer o that hold the routers

Variables:
    x_c     integer     replicas
    n_o     integer     nodes
    r_o     binary      the routers run on offer o
    z_tb    binary      tier t uses batch size b
    y_v     binary      voter v is covered: it has one replica, and is exempt from (6)
    f_ck    continuous  the flow of class k to column c, in items/s

Minimize the invoice: each node's rent, disk and address, plus the fees for tokens and bytes. Paid nodes are a constant,
and have the price 0:

    paid  +  sum_o price_o n_o  +  3600 sum_ck fee_c f_ck

Subject to, for each tier t:

    (1)  one batch size     sum_b z_tb = 1

for each member m, with sums over its columns:

    (2)  demand             sum_c f_ck >= d_mk                                   for each k
    (3)  capacity           sum_k f_ck / (u q_ck) <= x_c                         for each c
    (4)  minimum replicas   sum_c x_c >= min_replicas
    (5)  on-demand floor    sum_{c not spot} u q_c x_c >= floor d_m
    (6)  N-1 redundancy     sum_c q_c x_c - q_j min(x_j, p_j) >= d_m / u'        for each column j
    (6') covered voters     sum_c q_c x_c >= y_v e_vm / u'                       see `covered_voters`
    (7)  pinned replicas    sum_{c allowed by the pin} x_c = replicas            for each pin
    (8)  one column         at most one x_c > 0 on each offer                    where several could be

for each offer o, with sums over its columns:

    (9)  packing            sum_c s_c x_c <= min(gpus_o n_o, max_gpus_o)         over the columns on GPUs
                            sum_c s_c x_c + R v_o r_o <= model_vcpus_o n_o       over the columns on vCPUs
                            sum_c g_c x_c + H r_o <= memory_o n_o                if `short_of_memory`
                            x_c + lost_to_head_c r_o <= p_c n_o                  likewise, for each c
    (10) router placement   sum_o r_o = 1,  N_o r_o <= n_o
    (11) decoding           sum_c h_c f_c / u + R v_o r_o <= vcpus_o n_o         on GPU nodes, less their CPU replicas
    (12) whole machines     n_o = n_o'                                           for the parts of one machine
    (13) quota              n_o <= quota_o                                       as a bound on the variable
                            sum_o size_o n_o <= limit                            per family; see `coe.types.quotas`

for each site:

    (14) bandwidth          sum_{c at the site} f_c <= link capacity

and for each offer on which a column with w_c > s_c is used, over its columns with less than a whole GPU:

    (15) colocation         sum_c s_c x_c <= 1,  sum_c w_c x_c <= 1              see `coe.cost.gpu_memory`

and, in place of (9), for the G_o <= gpus_o n_o GPUs of each offer with fitted shares, such as 1/3:

    (16) bin packing        sum_c s_c x_c <= G_o,  and likewise with the shares rounded to each equal part of a GPU
    (17) any order          larger and equal shares cannot block all G_o GPUs    for each share in use

(16) is necessary, and (17) is sufficient (`coe.cost.gpu_count`). It is added only if a solution needs more GPUs.

    (18) single node        n_o <= 1                                             if a column `needs_single_node`

Constraints (2) and (4) to (7) are disjunctive. They are stated once for each batch size b of the tier, over the columns
with that size, and their lower bounds are multiplied by z_tb. A member with one class and no fees needs no flows:
(2) and (3) then collapse into the covering constraint sum_c u q_c x_c >= d_m. Standard shares are powers of two, so the
aggregate constraint (9) is enough for the replicas to fit on individual devices. If a GPU's memory is scarce, a
model may also take eighths above one half; (9) then has a row for each size of slot (`coe.cost.node_room`).

The latency SLO is not in the program. It requires sum_t L_t <= SLO over the tiers on the latency path, where L_t is the
latency of the slowest column that tier t uses. A program covers one `Region`, which caps each L_t by leaving out slower
columns. `coe.placement.solver.branch_and_bound` splits regions until the sum is within the SLO.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import numpy as np

from coe.cost.capacity import MAJOR_SHARES
from coe.cost.model import SECONDS_PER_HOUR
from coe.errors import Unavailable
from coe.placement.solver.covered_voters import CoverConstraints
from coe.placement.solver.linear_model import LinearModel, Terms
from coe.placement.solver.node_constraints import NodeConstraints
from coe.placement.solver.problem import PlacementProblem
from coe.placement.solver.regions import Region, shared_batch_size, usable_columns
from coe.types import SURVIVING_UTILISATION

# SciPy's statuses. HiGHS's presolve reports 4 for "infeasible or unbounded", and no program here is unbounded.
_OPTIMAL = 0
_INFEASIBLE = (2, 4)

_UNDECIDED = "the solver neither found a plan nor proved that none exists"
_MIN_TIME_S = 1e-3
_MAX_NODES = 20_000
"""The size of HiGHS's search tree at which it returns its best solution with a bound."""
_IDLE_REPLICA_PENALTY_USD = 1e-6
_RESERVED_GPU_PENALTY_USD = 1e-2
"""Prefers the smallest of the fitted shares, which are the most likely to start in any order."""


@dataclass(frozen=True)
class MilpSolution:
    """A solution of one region's program. It may still violate the latency SLO.

    Attributes:
        replicas: The number of replicas by column number.
        flows_per_s: Items per second by column number and class of queries.
        usd_per_hour: The objective value.
        bound_usd_per_hour: The dual bound: no solution in the region has a lower objective value.
        proved: Whether the solver reached optimality within its limits.
    """

    replicas: dict[int, int]
    flows_per_s: dict[int, tuple[float, ...]]
    usd_per_hour: float
    bound_usd_per_hour: float
    proved: bool


class Program:
    """The MILP of one region, with the symbols and constraint numbers of the module's docstring.

    Args:
        problem: The placement problem.
        region: The batch sizes and latencies that each tier may use.
        with_flows: Whether all members get flow variables, which `usage_objective` needs.
    """

    def __init__(self, problem: PlacementProblem, region: Region, *, with_flows: bool = False) -> None:
        self._problem = problem
        self._columns = problem.columns
        self._serves_class = usable_columns(problem, region)
        self._with_flows = with_flows
        self._model = LinearModel()
        self._is_trivially_infeasible = False

        # Each of these maps an index to the number of its variable.
        self._x = self._add_replica_variables()
        self._n = self._add_node_variables()
        self._r = {offer.node_type: self._model.add_binary() for offer in problem.routers}
        self._z: dict[tuple[int, int], int] = {}
        self._f: dict[tuple[int, int], int] = {}

        self._by_node_type: dict[str, list[int]] = {}
        for c in self._x:
            if self._columns[c].share:
                self._by_node_type.setdefault(self._columns[c].offer.node_type, []).append(c)

        self._covers = CoverConstraints(problem, self._model, self._x)
        for tier in range(problem.tiers):
            self._add_batch_size_choice(tier)
        for member in problem.tier_of:
            self._add_member_constraints(member)
        NodeConstraints(problem, self._model, self._x, self._n, self._r, self._f, self._by_node_type).add_all()

        # The solver's objective has no constant term, so the paid nodes are a variable with a fixed value.
        self._paid = self._model.add_variable(1) if problem.paid_usd_per_hour else None
        if self._paid is not None:
            self._model.add_constraint([(self._paid, 1.0)], lower=1)

    # --- Objectives and solving ---

    def cost_objective(self) -> np.ndarray:
        """Return the coefficients for rent and fees, in dollars per hour."""
        objective = np.zeros(self._model.num_variables)
        for offer in self._problem.offers:
            if offer.node_type in self._n:
                objective[self._n[offer.node_type]] = offer.usd_per_hour
        for (c, _), flow in self._f.items():
            objective[flow] = SECONDS_PER_HOUR * self._columns[c].fee_usd_per_item
        if self._paid is not None:
            objective[self._paid] = self._problem.paid_usd_per_hour
        return objective

    def usage_objective(self) -> np.ndarray:
        """Return the coefficients for usage cost in dollars per hour, with a small penalty against idle replicas."""
        objective = np.zeros(self._model.num_variables)
        for c, replicas in self._x.items():
            column = self._columns[c]
            objective[replicas] = _IDLE_REPLICA_PENALTY_USD
            if column.offer.node_type in self._problem.fitted_types and not column.uses_vcpus:
                objective[replicas] += _RESERVED_GPU_PENALTY_USD * column.share

        # Paid nodes add nothing to the cost, but others can use those that stay free.
        for node_type, (c, *_) in self._by_node_type.items():
            if self._columns[c].offer.paid:
                objective[self._n[node_type]] = self._columns[c].offer.usd_per_hour

        for (c, _), flow in self._f.items():
            column = self._columns[c]
            objective[flow] = SECONDS_PER_HOUR * (column.usd_per_item + column.fee_usd_per_item)
        return objective

    def feasibility_objective(self) -> np.ndarray:
        """Return zero coefficients, so that the solver stops at the first feasible solution."""
        return np.zeros(self._model.num_variables)

    def add_cost_cutoff(self, usd_per_hour: float) -> None:
        """Exclude all solutions whose rent and fees exceed `usd_per_hour`."""
        cost = [(variable, float(usd)) for variable, usd in enumerate(self.cost_objective()) if usd]
        self._model.add_constraint(cost, upper=usd_per_hour)

    def solve_relaxation(self, objective: np.ndarray) -> float | None:
        """Return the optimal value of the LP relaxation, or None if it is infeasible."""
        if self._is_trivially_infeasible:
            return None

        result = self._model.minimize(objective, {}, relax=True)
        return None if result.x is None else float(result.fun)

    def solve(self, objective: np.ndarray, time_limit_s: float) -> MilpSolution | None:
        """Return the best integer solution found within the time limit, or None if the program is infeasible.

        Raises:
            Unavailable: Time ran out with neither a solution nor a proof of infeasibility.
        """
        if self._is_trivially_infeasible:
            return None
        if time_limit_s < _MIN_TIME_S:
            raise Unavailable(f"{_UNDECIDED}: no time left")

        # The branch and bound uses the other half of the allowed gap.
        options = {"time_limit": time_limit_s, "node_limit": _MAX_NODES, "mip_rel_gap": self._problem.gap / 2 or 1e-9}
        result = self._model.minimize(objective, options)
        if result.x is None:
            if result.status in _INFEASIBLE:
                return None
            raise Unavailable(f"{_UNDECIDED}: {result.message}")

        replicas = self._read_replicas(result.x)
        bound = result.fun if result.mip_dual_bound is None else result.mip_dual_bound
        return MilpSolution(
            replicas=replicas,
            flows_per_s=self._read_flows(replicas, result.x),
            usd_per_hour=float(result.fun),
            bound_usd_per_hour=float(bound),
            proved=result.status == _OPTIMAL,
        )

    # --- Variables ---

    def _add_replica_variables(self) -> dict[int, int]:
        return {
            c: self._model.add_variable(self._problem.most_replicas(self._columns[c]), integer=True)
            for c in sorted(self._serves_class)
        }

    def _add_node_variables(self) -> dict[str, int]:
        """Add n_o for each offer that a solution could rent, bounded by its quota (13)."""
        problem = self._problem
        rentable = {self._columns[c].offer.node_type for c in self._x if self._columns[c].share}
        rentable |= {offer.node_type for offer in problem.routers}
        rentable |= {part for parts in problem.machines if rentable.intersection(parts) for part in parts}

        nodes = {}
        for offer in problem.offers:
            if offer.node_type in rentable:
                quota = problem.max_nodes(offer.node_type)
                nodes[offer.node_type] = self._model.add_variable(np.inf if quota is None else quota, integer=True)
        return nodes

    # --- Constraints on tiers and members ---

    def _add_batch_size_choice(self, tier: int) -> None:
        """Add z_tb and constraint (1), for the batch sizes that all members of the tier can use."""
        sizes_by_member = [
            {shared_batch_size(self._columns[c]) for c in self._columns_of(member)}
            for member in self._problem.members_of(tier)
        ]
        if not all(sizes_by_member):
            self._is_trivially_infeasible = True
            return

        batching_members = [sizes for sizes in sizes_by_member if sizes != {None}]
        if not batching_members:
            return

        common_sizes = sorted(size for size in set.intersection(*batching_members) if size is not None)
        if not common_sizes:
            self._is_trivially_infeasible = True
            return

        for size in common_sizes:
            self._z[tier, size] = self._model.add_binary()
        self._model.add_constraint([(self._z[tier, size], 1.0) for size in common_sizes], lower=1, upper=1)

    def _add_member_constraints(self, member: str) -> None:
        """Add constraints (2) to (8) for one member."""
        problem = self._problem
        needs_flows = self._with_flows or self._needs_flows(member)

        for z, columns in self._batch_size_disjuncts(member):
            if needs_flows:
                self._add_flows(member, columns, z)
            else:
                self._add_covering(member, columns, z)
            self._add_minimum_replicas(columns, z)
            self._add_on_demand_floor(member, columns, z)
            if problem.survive_node_loss:
                self._add_redundancy(member, columns, z)
            self._add_pinned_replicas(member, columns, z)

        self._add_one_column_per_offer(member)

    def _batch_size_disjuncts(self, member: str) -> list[tuple[int | None, list[int]]]:
        """Return the variable z_tb and the member's columns for each batch size b of its tier.

        A member that batches by itself has a single, unconditional entry, whose variable is None.
        """
        sizes = {c: shared_batch_size(self._columns[c]) for c in self._columns_of(member)}
        choices = {size: z for (tier, size), z in self._z.items() if tier == self._problem.tier_of[member]}
        if not choices or all(size is None for size in sizes.values()):
            return [(None, list(sizes))]

        return [(z, [c for c in sizes if sizes[c] in (None, size)]) for size, z in choices.items()]

    def _needs_flows(self, member: str) -> bool:
        """Return whether it matters which column serves which query, and not only how many can be served."""
        problem = self._problem
        if len(problem.classes[member]) > 1:
            return True

        for c in self._columns_of(member):
            column = self._columns[c]
            uses_limited_link = column.site in problem.link_items_per_s
            competes_with_routers = column.host_s_per_item > 0 and column.offer.node_type in problem.short_of_vcpus
            if column.fee_usd_per_item > 0 or uses_limited_link or competes_with_routers:
                return True
        return False

    def _add_at_least(self, terms: Terms, minimum: float, z: int | None) -> None:
        """Add sum(terms) >= minimum * z, or sum(terms) >= minimum if `z` is None.

        The row is divided by `minimum`, which makes the solver's tolerance relative.
        """
        scaled = [(variable, coefficient / minimum) for variable, coefficient in terms]
        if z is None:
            self._model.add_constraint(scaled, lower=1.0)
        else:
            self._model.add_constraint([*scaled, (z, -1.0)], lower=0.0)

    def _add_flows(self, member: str, columns: Sequence[int], z: int | None) -> None:
        """Add f_ck with the demand constraints (2) and the capacity constraints (3)."""
        problem = self._problem

        for k, class_share in enumerate(problem.classes[member]):
            demand_per_s = problem.demand_per_s[member] * class_share
            serving = [c for c in columns if self._serves_class[c][k]]
            for c in serving:
                # A column that batches internally is in every disjunct, with the same flow.
                if (c, k) not in self._f:
                    self._f[c, k] = self._model.add_variable(demand_per_s)
            self._add_at_least([(self._f[c, k], 1.0) for c in serving], demand_per_s, z)

        runs_on_nodes = any(self._columns[c].api is None for c in columns)
        for c in columns:
            capacity_per_s = [problem.target_of(member) * throughput for throughput in self._columns[c].full_per_s]
            if runs_on_nodes and self._columns[c].api is not None:
                # With its unlimited throughput, a hosted model would get flow at an x_c that rounds to 0.
                capacity_per_s = [problem.demand_per_s[member]] * len(capacity_per_s)

            replicas_needed = [
                (self._f[c, k], 1 / capacity) for k, capacity in enumerate(capacity_per_s) if self._serves_class[c][k]
            ]
            self._model.add_constraint([*replicas_needed, (self._x[c], -1.0)], upper=0)

    def _add_covering(self, member: str, columns: Sequence[int], z: int | None) -> None:
        """Add the covering constraint that replaces (2) and (3) for a member without flows."""
        demand_per_s = self._problem.demand_per_s[member]

        # Capping the coefficients at the demand tightens the LP relaxation.
        capacity = [(self._x[c], min(self._capacity_per_s(c), demand_per_s)) for c in columns]
        self._add_at_least(capacity, demand_per_s, z)

    def _add_minimum_replicas(self, columns: Sequence[int], z: int | None) -> None:
        """Add constraint (4). A hosted model satisfies it by itself."""
        minimum = self._problem.min_replicas
        if minimum <= 0:
            return

        on_nodes = [(self._x[c], 1.0) for c in columns if self._columns[c].api is None]
        hosted = [(self._x[c], float(minimum)) for c in columns if self._columns[c].api is not None]
        self._add_at_least([*on_nodes, *hosted], minimum, z)

    def _add_on_demand_floor(self, member: str, columns: Sequence[int], z: int | None) -> None:
        """Add constraint (5). With several classes of queries, it applies to the flow of each class."""
        problem = self._problem
        on_demand = [c for c in columns if not self._columns[c].is_spot]
        if len(on_demand) == len(columns) or problem.on_demand_floor <= 0:
            return

        floor_per_s = problem.on_demand_floor * problem.demand_per_s[member]
        if len(problem.classes[member]) == 1:
            self._add_at_least([(self._x[c], self._capacity_per_s(c)) for c in on_demand], floor_per_s, z)
            return

        for k, class_share in enumerate(problem.classes[member]):
            flows = [(self._f[c, k], 1.0) for c in on_demand if (c, k) in self._f]
            self._add_at_least(flows, floor_per_s * class_share, z)

    def _add_redundancy(self, member: str, columns: Sequence[int], z: int | None) -> None:
        """Add constraint (6): the member handles its load after the loss of any one node.

        If a node of column j is lost, at least max(0, x_j - p_j) of its replicas survive. That maximum is linearized
        with one binary per column, and the upper bound of x_j as big M.
        """
        model = self._model
        required_per_s = self._problem.demand_per_s[member] / SURVIVING_UTILISATION
        throughput = {c: self._capacity_per_s(c) / self._problem.target_of(member) for c in columns}

        for j in columns:
            if self._columns[j].api is not None:
                continue

            per_node = float(self._columns[j].replicas_per_node)
            big_m = model.upper_bounds[self._x[j]]
            survivors = model.add_variable(big_m)
            has_survivors = model.add_binary()

            # has_survivors = 1 allows survivors <= x_j - p_j, and has_survivors = 0 forces survivors = 0.
            model.add_constraint([(survivors, 1.0), (self._x[j], -1.0), (has_survivors, per_node)], upper=0)
            model.add_constraint([(survivors, 1.0), (has_survivors, -big_m)], upper=0)

            remaining = [*((self._x[c], throughput[c]) for c in columns if c != j), (survivors, throughput[j])]
            self._add_at_least([*remaining, *self._covers.exemption(member, required_per_s)], required_per_s, z)
            self._covers.add_outage_demand(member, remaining, z, lost=self._columns[j])

        self._covers.add_outage_demand(member, [(self._x[c], throughput[c]) for c in columns], z)

    def _add_pinned_replicas(self, member: str, columns: Sequence[int], z: int | None) -> None:
        """Add constraint (7)."""
        for pin in self._problem.counted:
            if pin.member == member and pin.replicas:
                replicas = [(self._x[c], 1.0) for c in columns if pin.allows(self._columns[c])]
                self._add_at_least(replicas, pin.replicas, z)
                self._model.add_constraint(replicas, lower=0, upper=pin.replicas)

    def _add_one_column_per_offer(self, member: str) -> None:
        """Add constraint (8), with one binary indicator for each group of columns that excludes the others."""
        problem = self._problem
        model = self._model

        for node_type in self._n:
            # Constraint (1) already selects one batch size, and `usable_columns` normally leaves one share.
            columns = {c: self._columns[c] for c in self._by_node_type.get(node_type, ())}
            columns = {c: column for c, column in columns.items() if column.member == member}
            has_major_share = any(column.share in MAJOR_SHARES for column in columns.values())
            has_several_shares = problem.has_one_share or problem.needs_all_shares(node_type) or has_major_share

            groups: dict[int, list[int]] = {}
            for c, column in columns.items():
                groups.setdefault(c if has_several_shares else column.on_vcpus, []).append(self._x[c])
            if len(groups) <= 1:
                continue

            indicators = {model.add_binary(): group for group in groups.values()}
            model.add_constraint([(is_used, 1.0) for is_used in indicators], upper=1)
            for is_used, group in indicators.items():
                for x in group:
                    model.add_constraint([(x, 1.0), (is_used, -model.upper_bounds[x])], upper=0)

    # --- Index sets and coefficients ---

    def _columns_of(self, member: str) -> list[int]:
        """Return the member's columns that are usable in the region."""
        return [c for c in self._problem.columns_of[member] if c in self._x]

    def _capacity_per_s(self, c: int) -> float:
        """Return u q_c, or 0 if the column is too slow for any class of queries."""
        return self._problem.capacity_per_s(self._columns[c]) if all(self._serves_class[c]) else 0.0

    # --- Reading a solution ---

    def _read_replicas(self, values: np.ndarray) -> dict[int, int]:
        """Return the nonzero x_c, without the idle replicas of batch sizes that were not chosen."""
        chosen_sizes = {tier_and_size for tier_and_size, z in self._z.items() if round(values[z])}

        replicas = {}
        for c, x in self._x.items():
            count = round(values[x])
            size = shared_batch_size(self._columns[c])
            if count > 0 and (size is None or (self._columns[c].tier, size) in chosen_sizes):
                replicas[c] = count
        return replicas

    def _read_flows(self, replicas: Mapping[int, int], values: np.ndarray) -> dict[int, tuple[float, ...]]:
        """Return the items per second by column and class, scaled so that they sum to each member's demand."""
        problem = self._problem
        flows: dict[int, tuple[float, ...]] = {}

        for member, demand_per_s in problem.demand_per_s.items():
            columns = [c for c in replicas if self._columns[c].member == member]
            class_shares = problem.classes[member]
            classes = range(len(class_shares))

            if any((c, k) in self._f for c in columns for k in classes):
                weights = [self._flow_weights(columns, k, values) for k in classes]
            else:
                # Without flow variables, the load is divided in proportion to capacity.
                weights = [{c: replicas[c] * self._capacity_per_s(c) for c in columns}]

            for c in columns:
                flows[c] = tuple(
                    float(demand_per_s * class_shares[k] * weights[k][c] / sum(weights[k].values())) for k in classes
                )
        return flows

    def _flow_weights(self, columns: Sequence[int], k: int, values: np.ndarray) -> dict[int, float]:
        """Return the proportions in which the columns serve class k."""
        flows = {c: max(0.0, values[self._f[c, k]]) if (c, k) in self._f else 0.0 for c in columns}
        if any(flows.values()):
            return flows

        # A demand below the solver's tolerance gets no flow. Divide it equally among the columns that can serve it.
        return {c: float((c, k) in self._f) for c in columns}
