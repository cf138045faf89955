"""A plan on a virtual clock: the service's batches, routing and ledger, without machines.

==================  ============================================================================================
`trial`             `simulate`: the main function; it picks one of the two engines
`compiled_run`      runs a plan on `compiled_engine`: millions of queries in seconds, where machines never fail
`router_run`        runs a plan on the router's own code: failures, scaling, audits
`service`           the parts of such a run: `routers`, `members` on their `stations`, `machines`, a `journal`
`autoscaling`       adds and removes its replicas and nodes
`month`             replays a month of load on a plan, in steps
`verify`            checks a plan's latency SLO at its load
==================  ============================================================================================

Pure functions: a run depends on its arguments alone.
"""
