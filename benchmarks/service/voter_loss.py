"""Kill each voter of an ensemble on Ray, and then a voter's node, at the planned load.

    python -m benchmarks.service.voter_loss [--json OUT]

Three voters and a large model replay simulated predictions, on Ray nodes of this machine with one logical T4 each. The
project has `survive_node_loss`, and its plan lets the voters protect each other. A model takes `LOAD_S` to load, so a
killed replica stays away for that long. The last fault kills a router during the outage of the lost node.

A failure counts as noticed with the first reply that names the absent voter. The machine must be idle.
"""

from __future__ import annotations

import argparse

from benchmarks.figures import publish
from tests.support.service.voter_loss import (
    measure,
)


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    rows, report = measure()
    print(f"Answers of the reduced cascades in the report: {report['served']['without']}")
    publish("voter loss", rows, args.json)


if __name__ == "__main__":
    main()
