"""A project's running services: which one a command means, its record, its ledger and its bills."""
