"""Placement: from a request to a plan. These modules decide, while `solver` solves and `simulator` runs.

The entry point:

    request       `PlanRequest`: everything that a plan is made from
    effort        the named efforts of a search, and the work budget for advice
    schedule      `schedule`: the steps from a request to a plan
    api           `coe.plan`, which validates its arguments and builds a request

The cheapest fleet, for a cascade and for a single model alike:

    fleet         `cheapest_fleet`: a best-first search over the cascades, between a lower bound and the solver's plan
    fleet_passes  what each of its passes does with one cascade
    fleet_state   the best placement so far, and the report on it
    fleet_search  the fleets between those two prices
    fleet_entries the lower bounds, and the order in which the cascades are tried
    layouts       the ways to divide one fleet's devices among the models
    sizing        the replicas, batch sizes and routers that a load needs
    queueing      the latency estimate that ranks layouts
    tuning        their batch sizes, by simulation
    acceptance    the simulations that every plan must pass

The cheapest autoscaled month, likewise:

    month_search      simulates layouts, from the cheapest upward
    month_layouts     lists them by their estimated monthly cost
    month_choices     the ways to run one model
    headroom, floors  the target utilization for a trace, and the replicas that always run

The other steps:

    baseline      the single model that a plan is compared with
    budget        the most accurate cascade that a budget pays for
    month         the monthly costs of the plan and of its baseline
    monitoring    capacity for audits and shadow mode
    standbys      each model's fallback on another instance type

Explanations:

    infeasibility       why there is no plan, and the nearest changes that allow one
    sensitivity         what each constraint costs, and the cost at other loads
    saving_steps        the sources of the saving
    placement_options   the price of each model on each GPU type
    owned_fleet         the free GPUs and the highest load of servers that are paid for anyway
    trade_offs          the rent and the accuracy of a few other cascades
    assumptions, diff   slower GPUs or more escalations, and the differences between two plans
    plot_candidates     the cascades in a plan's plot of cost and accuracy

All functions are pure. Their effort is limited by counts, so every machine gets the same plan.
"""
