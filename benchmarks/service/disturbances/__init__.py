"""The router under bursts, pauses, cold starts, slow models and hangs."""
