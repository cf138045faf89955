"""Self-hosted language models as Ray Serve deployments."""
