"""The HTTP layer that the service and the gateway share: authentication, rate limits, uvicorn and a client."""
