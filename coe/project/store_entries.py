"""The table of everything in a project's `.coe` folder.

`ProjectCache.path` rejects a name that is not declared here. The table also decides what a draft copies, and the
guide's table is generated from it.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

Role = Literal["cache", "record", "private rows"]
"""A cache can be deleted. Losing a record costs money, error budget or knowledge. Private rows expire."""

MANIFEST = "made.json"
LEDGER = "ledger"
LOCK = "lock"
LOCK_HOLDER = "lock.json"
DRAFT = "draft"
ROUNDS = "rounds.json"
VERDICTS = "verdicts"
SERVICES = "services"
STATE = "service.json"
SERVICE_INDEX = "services.json"
STOP_REQUEST = "stop.json"
EMBEDDINGS = "embeddings"
EMBEDDED_DATA = "embedded-data.json"
EXPORTS = "recent"
LAST_EXPORT = f"{EXPORTS}/last.inputs"
HISTORY_FOLDER = f"{EXPORTS}/history"
HISTORY_FILE = f"{HISTORY_FOLDER}/rows.npz"

_PER_SERVICE = (
    LEDGER,
    VERDICTS,
    "bench.json",
    STATE,
    "served-plan.yaml",
    "observations.json",
    "ledger-load.json",
    "releases/cluster.json",
    "releases/local.json",
    "releases/shared.json",
)

# The files that a round adds to its export
SETTINGS_FILE = "round.json"
TRAINING_FILE = "training.npz"
HELD_OUT_FILE = "held-out.npz"


@dataclass(frozen=True)
class StoreEntry:
    """Files and folders of `.coe` that have one purpose.

    Attributes:
        paths: Their paths within `.coe`. That of a folder ends with a slash.
        role: Whether they are a cache, a record or private rows.
        content: What they hold, for the guide.
        if_lost: The consequence of deleting them, for the guide.
        version: The newest version of their format, or None if the format is not coe's.
        is_drafted: Whether they follow from `data`, so that a trial of other data needs its own copy.
    """

    paths: tuple[str, ...]
    role: Role
    content: str
    if_lost: str = "Rebuilt when needed"
    version: int | None = 1
    is_drafted: bool = False


ENTRIES = (
    # Records of checks
    StoreEntry(
        (MANIFEST, "revisions.json"),
        "record",
        "The fingerprints of all results",
        "All results count as lost",
        is_drafted=True,
    ),
    StoreEntry(
        ("predictions.npz", "reference.npz", "log-comparison.json"),
        "record",
        "The models' outputs",
        "The models run again, and you pay for hosted ones",
        is_drafted=True,
    ),
    StoreEntry(
        (
            "profiles.yaml",
            "half-profiles.yaml",
            "reference-time.txt",
            "timings/",
            "steps/",
            "sizes/",
            "threads/",
            "deployments/",
            "repeated/",
        ),
        "record",
        "Measurements of the models",
        "They are measured or estimated again, which can change the plan",
        is_drafted=True,
    ),
    StoreEntry(("speeds.yaml",), "record", "Measured speeds of LLM servers", "Plans use estimates"),
    StoreEntry(
        ("front.json", "written-front.json", "earlier-fronts/"),
        "record",
        "The candidate cascades",
        "A new search may spend error budget",
        is_drafted=True,
    ),
    StoreEntry(
        ("looks.yaml",),
        "record",
        "The certification attempts",
        "Certificates no longer account for [earlier tests](../accuracy/guarantee.md#multiple-testing)",
        is_drafted=True,
    ),
    StoreEntry(
        ("samples.json",),
        "record",
        "Hashes of their rows",
        "All earlier tests count as tests on the current rows",
        is_drafted=True,
    ),
    StoreEntry(("deployment.json",), "record", "The last checked plan", "Deploying it needs the data", is_drafted=True),
    # Records of the service
    StoreEntry(
        (SERVICE_INDEX, f"{SERVICES}/"),
        "record",
        "The [services](deploy.md#staging-and-production), and the records of all but the first",
        "Only the head node and the store have their releases and costs",
    ),
    StoreEntry(
        ("ledger/", "bench.json"),
        "record",
        "The [ledger](storage.md), and the last load test",
        "Past costs cannot be reported",
    ),
    StoreEntry(
        (f"{VERDICTS}/",),
        "record",
        "The [verdicts of labels](../accuracy/monitoring.md#judge-a-shadow-with-labels)",
        "A cascade that has failed can go live",
    ),
    StoreEntry(
        ("served-plan.yaml", "served-servers.yaml", "served/", "deployed/"),
        "record",
        "The deployed plans, and hashes of their files",
        "Reports may lack their plans",
    ),
    StoreEntry(
        ("served-fleet.yaml",),
        "record",
        "The deployed plan of a [fleet](../planning/fleets.md)",
        "Its next plan may restart every project",
    ),
    StoreEntry(
        ("releases/",),
        "record",
        "The kept [releases](deploy.md#roll-back-a-release)",
        "The head node restores them. On this machine, a pin ends and a rollback may fail",
        version=2,
    ),
    StoreEntry(
        ("observations.json", "ledger-load.json"),
        "record",
        "The service's measured times and load",
        "They are read from the ledger again",
        version=2,
        is_drafted=True,
    ),
    StoreEntry(
        (ROUNDS,),
        "record",
        "The tests on [live samples](../accuracy/retraining.md), without rows",
        "Unless the service has a copy, queries and error budget can be spent twice",
    ),
    StoreEntry(
        (STATE, "foreground.json", "cluster.json"),
        "record",
        "The running service and its local cluster",
        "`coe down` cannot stop them",
    ),
    StoreEntry(
        ("serve.yaml", "code/", "ray_token"),
        "record",
        "The service's config, code and token",
        "Replicas cannot restart, and a failed update is not undone",
        version=None,
    ),
    StoreEntry(("logs/", "ray-logs/"), "record", "Logs", "Past failures cannot be looked up", version=None),
    StoreEntry(("gateway/",), "record", "A gateway's costs and proofs", "Its tasks must be certified again"),
    StoreEntry(
        ("jobs/", "column-order.json"),
        "record",
        "The bills and answers of `coe score`",
        "Jobs start over, and you pay for hosted models again",
    ),
    # Private rows
    StoreEntry(
        (f"{HISTORY_FOLDER}/",),
        "private rows",
        "The history of answered queries",
        "Students train on fewer rows",
        version=2,
    ),
    StoreEntry((LAST_EXPORT,), "private rows", "A copy of the last export", "Its labels cannot be used"),
    StoreEntry(
        (f"{EXPORTS}/",),
        "private rows",
        "Exports, and the rows of rounds",
        "If `data` names them, a new plan needs a new sample",
        version=2,
    ),
    StoreEntry((f"{EMBEDDINGS}/", EMBEDDED_DATA), "private rows", "Embeddings of the data's texts", is_drafted=True),
    StoreEntry(
        (f"{DRAFT}/",),
        "private rows",
        "The results of a running `coe sample --recertify`",
        "That command fails",
    ),
    # Caches
    StoreEntry(
        ("plan.yaml", "cheapest-plan.yaml", "unmonitored-plan.yaml", "daily-cycle-plan.yaml", "fleet-plan.yaml"),
        "cache",
        "The plan and its alternatives",
        is_drafted=True,
    ),
    StoreEntry(
        ("results/", "cheaper-types.json", "owned-fleet.json", "preprocessing/"),
        "cache",
        "Certificates and advice",
        is_drafted=True,
    ),
    StoreEntry(
        ("classes.json", "reference-classes.json", "columns.json", "input-dtypes/", "input-options/", "score-scales/"),
        "cache",
        "The models' input and output formats",
        is_drafted=True,
    ),
    StoreEntry(("tokens/", "token-limits/", "long-texts/"), "cache", "Token counts and limits", is_drafted=True),
    StoreEntry(
        (
            "verified/",
            "library/",
            "compared/",
            "mismatched/",
            "prompts/",
            "replies/",
            "fitness/",
            "trials/",
            "batches/",
            "readings/",
            "coe-self-check/",
        ),
        "cache",
        "Checks of the models",
        is_drafted=True,
    ),
    StoreEntry(("simulations.json",), "cache", "The results of the planner's simulations"),
    StoreEntry(("outputs/",), "cache", "The outputs of slow models, by row"),
    StoreEntry(
        ("package/", ".gitignore"),
        "cache",
        "The files to upload, and a rule that hides `.coe` from Git",
        version=None,
    ),
    StoreEntry((LOCK, LOCK_HOLDER, STOP_REQUEST), "cache", "The project's lock, who holds it, and who wants it"),
)

_BY_PATH = {path.rstrip("/"): entry for entry in ENTRIES for path in entry.paths}


def is_per_service(name: str) -> bool:
    """Return whether each service of a project has its own version of a path; see `coe.project.services`."""
    return name in _PER_SERVICE or name.partition("/")[0] in _PER_SERVICE


def entry_of(name: str) -> StoreEntry:
    """Return the entry of a path within `.coe`, or raise `LookupError` if none declares it."""
    path = name
    while path and path not in _BY_PATH:
        path = path.rpartition("/")[0]

    if not path:
        raise LookupError(f".coe/{name} is not declared in {__name__}")
    return _BY_PATH[path]
