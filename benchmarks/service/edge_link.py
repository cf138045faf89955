"""Serve the example `deployments/edge` on two Ray nodes with a slow link between them, and count the bytes on it.

    python -m benchmarks.service.edge_link [--seconds 30] [--json OUT]

The cloud node runs in a network namespace, behind a link with the delay and bandwidth of `coe.yaml`. That needs root.
The bytes are the IP packets in both directions. Ray's own traffic is measured while the service is idle, and shown
apart. The second row serves the large model alone, behind the same router, so that every query crosses the link.
"""

from __future__ import annotations

import argparse

from benchmarks.figures import publish
from tests.support.service.edge_link import (
    measure,
)


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=30.0)
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    publish("edge link", measure(args.seconds), args.json)


if __name__ == "__main__":
    main()
