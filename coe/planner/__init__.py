"""Placement: the cheapest way to run a cascade on nodes, and the explanations that come with it.

From cascades to a plan:

    optimize          `place`, the entry point: the cheapest plan over all certified cascades
    candidates        one cascade, its placement problem and its solution
    baseline          the single model that a plan is compared with
    plan_builder      converts a solution to a `Plan`

The problem:

    problem           `PlacementProblem` and `Solution`, independent of any solver
    columns           all ways to run one member
    batch_sizes       interpolates profiles and columns to other batch sizes
    hosted            members that an API serves
    routers           the instance types and vCPUs for the routers
    sharing           the members of a tier that may share replicas
    pins              the parts of a placement that a user has fixed

The solver:

    milp              the mixed-integer linear program; the only module that uses SciPy's solver
    branch_and_bound  divides the latency SLO among the tiers
    wider_search      extends it to every batch size, and to fallback columns
    regions           the subproblems of the branch and bound, and the branching rule
    dominance         presolve: removes instance types that no plan needs
    refinement        chooses among solutions of equal cost
    packing           counts nodes, and assigns replicas to devices
    check             prices and validates a solution without the solver

Beyond the analytic latency bound:

    simulation_search  proposes cheaper fleets until the simulator accepts one
    arrangement        the ways to arrange replicas on one fleet
    judge              what the search needs from the simulator

Explanations:

    conflicts         why there is no plan, and the nearest changes that allow one
    sensitivity       what each constraint costs, and the cost at other loads
    what_if, diff     changes to the inputs, and the differences between two plans
    plot_candidates   the cascades in a plan's plot of cost and accuracy

`call_prices` gives the cascade search its costs, and `passes` plans offline scoring jobs. All functions are pure.
"""
