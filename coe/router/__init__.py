"""The router's core: batching, voting, retries, load shedding and audits. The service and the simulator both run it.

A query passes through `core` (admission), `tier` (batching and decisions), `pending_batch` (votes) and `calls` (retries
and hedging). These share the values in `queries` and the settings in `context`.

- `fair_queue` shares a tier among requests by their `work`, within the `batch_limits`.
- `capacity` limits the work in flight.
- `circuit_breaker` picks a member's placement, and `balancing` picks a replica of that placement.
- `audits` samples early answers, `audit_queue` reruns them on the last tier, and `tightening` reacts to drift.
- `demand` measures the work that `scaling` turns into replicas, and `cold_start` handles models at zero.
"""
