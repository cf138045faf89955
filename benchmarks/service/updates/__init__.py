"""Updates between drawn pairs of plans, on a model of Ray Serve."""
