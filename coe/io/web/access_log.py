"""The access log: one line of JSON per request."""

from __future__ import annotations

import json
import logging
import sys
import time

from coe.io.web.request_context import RequestContext

MAX_PATH_CHARS = 200
"""The length to which paths are truncated, since unauthenticated clients can choose them too."""


def access_logger() -> logging.Logger:
    """Return a logger that writes each line unchanged to standard error, where Ray collects it."""
    logger = logging.getLogger("coe.access")
    if not logger.handlers:
        handler = logging.StreamHandler(sys.__stderr__)  # in a replica, Serve redirects sys.stderr to its log
        handler.setFormatter(logging.Formatter("%(message)s"))
        logger.addHandler(handler)
        logger.propagate = False

    logger.setLevel(logging.INFO)
    return logger


def log_line(method: str, path: str, context: RequestContext, status: int, seconds: float) -> str:
    """Format a line of the access log. Status 0 means that the connection closed without a response."""
    return json.dumps(
        {
            "time": round(time.time(), 3),
            "request_id": context.request_id,
            "client": context.client,
            "method": method,
            "path": path[:MAX_PATH_CHARS],
            "status": status,
            "items": len(context.answers),
            "tiers": {str(tier): count for tier, count in sorted(context.tiers.items())},
            "degraded": context.degraded,
            "seconds": round(seconds, 6),
        }
    )
