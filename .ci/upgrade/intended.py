"""The differences from the latest release that break no promise, or that the changelog announces."""

from __future__ import annotations

import re

_WITHOUT_LAST_TIER = "POST /predict without the last tier"

REASONS = {
    r"exit code: 0 -> 2 in \S+ coe plan --what-if defaults=2 ": "The changelog retires this what-if.",
    r"field GET /live\.json \.course(\[\])?: \w+ -> absent in ": "The changelog moves `course` into the windows.",
    rf"status of {_WITHOUT_LAST_TIER}: 200 -> 503 in ": "`degraded: reject` is the default.",
    rf"field {_WITHOUT_LAST_TIER} \.answers\[\]\.\w+: \w+ -> absent in ": "`degraded: reject` is the default.",
    r"file (rayservice|disruption-budget|kustomization|kustomize-config)\.yaml: readable by all -> absent in "
    r"(ignored )?photos: ": "Kubernetes needs a place for the ledger, and this project names none.",
    r"file project/coe-self-check/\w+\.json: private -> readable by all in ": "These inputs are synthetic.",
    r"field (GET /plan )?\.workload\.http_path: string -> absent in ": (
        "Both releases omit the default. The old one takes a slower path on a Ray that it does not know."
    ),
    r"pickled TrialRun\.\S+: works -> absent in ": "The pickle loads as `SimulatedRun`. The guide names neither class.",
    r"pickled (Certificate\.of_classes|Check\.details\(\)|Offer\.has_estimated_price|ProjectFile\.allows_free_audits"
    r"|ProjectFile\.has_strict_target): works -> absent in ": "The release's guide does not show these members.",
}
"""A pattern for the start of "DIFFERENCE in PLACE" -> why that difference is intended."""


def reason_for(difference: str, places: list[str]) -> str | None:
    """Return why a difference is intended, or None unless one reason covers all of its places."""
    for pattern, reason in REASONS.items():
        if all(re.match(pattern, f"{difference} in {place}") for place in places):
            return reason
    return None
