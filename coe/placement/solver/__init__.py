"""The solver: the cheapest way to run one cascade on nodes, within an analytic bound on its latency.

`coe.placement` decides which problems to solve, and which solutions to accept.

    candidates        one cascade, its placement problem and its solution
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

    milp              the mixed-integer linear program; `node_constraints` has its rows for nodes and links
    linear_model      sparse variables and rows; the only module that uses SciPy's solver
    branch_and_bound  divides the latency SLO among the tiers
    wider_search      extends it to every batch size, and to fallback columns
    relaxation        the problem without queues, which bounds the cost of every plan
    regions           the subproblems of the branch and bound, and the branching rule
    dominance         presolve: removes instance types that no plan needs
    shortlist         the promising instance types of a whole cloud
    refinement        chooses among solutions of equal cost
    packing           counts nodes, and assigns replicas to devices
    check             prices and validates a solution without the solver
    conflicts         the constraints that make a problem infeasible, and the nearest changes that resolve them

`call_prices` gives the cascade search its costs. All functions are pure.
"""
