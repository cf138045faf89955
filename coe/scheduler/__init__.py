"""The scheduler: from a request to a plan."""
