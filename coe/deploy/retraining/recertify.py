"""`coe sample`: exports the service's sample of inputs, and makes it the project's data."""

from __future__ import annotations

import math
import os
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path

from coe.deploy.commands import Classifiers
from coe.deploy.retraining.answer_history import AnswerHistory
from coe.deploy.retraining.candidate import drafting
from coe.deploy.retraining.data_key import data_keys, describe_sample, replacement_notes
from coe.deploy.retraining.incumbent import Incumbent
from coe.deploy.retraining.label_file import by_possible_id, read_class_names
from coe.deploy.retraining.retraining import retrain
from coe.deploy.retraining.sample_shortfall import Shortfall, observed_shortfall
from coe.deploy.retraining.sample_table import create_export_folder, last_export, save_last_export, write_sample
from coe.deploy.services.on_cluster import collect, delete_expired_inputs, remote_ledger
from coe.deploy.services.service_record import SharedRecord, shared_record
from coe.errors import CoeError, Command, InvalidInput, Problem, Unavailable
from coe.io.storage import files
from coe.ledger.input_sample import InputFormat, Reservoir, content_of, merge_reservoirs, read_sample_files
from coe.ledger.reading import readers_by_plan
from coe.members.base import as_inputs
from coe.project.draft import DraftCache
from coe.project.exports import create_export
from coe.project.file import FILE
from coe.project.folder import ProjectFolder, announce
from coe.project.kind import Output
from coe.project.refutation import serves_cascade_without_alert
from coe.project.rounds import merge_rounds, read_rounds
from coe.project.running import running
from coe.project.stages.error_budget import LOOKS_FILE, SAMPLES_FILE, recorded_attempts
from coe.project.stages.inputs import data_settings
from coe.project.stages.reference_answers import REFERENCE_FILE
from coe.project.store_entries import LEDGER
from coe.serving.cluster.local_cluster import default_address
from coe.types import Looks
from coe.types.sums import HOUR_S

_STANDARD_ERRORS = 4.0


class _OnlyTestTraffic(Exception):
    """The sample has no query of a client, although the service has had a load test. That is no error of the user."""


def export_sample(project: ProjectFolder) -> Output:
    """Write the service's current sample as a data file, and add its answers to the history if there is one."""
    with shared_record(project, "coe sample", waits=False):
        incumbent = Incumbent(Classifiers(project).results)
        reservoirs = _reservoirs(project)

    notes = []
    if project.file.service.ledger.history_rows:
        store = AnswerHistory(incumbent, time.time())
        store.add_samples(reservoirs)
        notes.append(f"the history for retraining has {len(store.latest(store.history.rows)):,} answered rows")

    try:
        sample = _merged(project, reservoirs)
    except _OnlyTestTraffic:
        notes = ["the file has no rows, because test traffic is not sampled", "next: wait for queries"]
        return Output(verbatim=str(_write_empty_export(incumbent)), notes=notes)

    path, _ = _write_export(incumbent, sample, labels=None)
    save_last_export(project, sample)

    step = str(Command("sample", "--recertify"))
    if not project.file.is_label_free:
        step = f"write their labels to labels.csv, as id,label. Then: {step} --labels labels.csv"
    return Output(verbatim=str(path), notes=[f"wrote {describe_sample(sample)}", *notes, f"next: {step}"])


def recertify(project: ProjectFolder, labels_path: Path | None) -> Output:
    """Replace the project's data with the sample, and check the project. If that fails, `coe.yaml` stays as it was.

    So it does if the sample is too small for the guarantee, unless a drift alert shows that the data is outdated.
    A project with a history runs a round of `retrain` instead.

    Raises:
        InvalidInput: There is no sample, the guarantee needs groups, or labels are missing.
    """
    settings = data_settings(project)
    if settings.group is not None:
        rule = "cannot be certified on the sample, because the service does not know a query's group"
        remedy = f"add the groups to the rows of `{Command('sample')}`, and name that file in `data`"
        raise InvalidInput(Problem(f"{FILE}: data.group", rule, settings.group, remedy))

    if project.file.is_label_free and labels_path is not None:
        raise InvalidInput(Problem("--labels", "is not used with `promise.differs`", str(labels_path), "remove it"))

    with shared_record(project, "coe sample --recertify") as record:
        incumbent = Incumbent(Classifiers(project).results)
        if project.file.service.ledger.history_rows:
            reservoirs = without_replayed_rows(incumbent, _reservoirs(project))
            return retrain(incumbent, record, reservoirs, time.time())
        return _replace_data(incumbent, record, labels_path)


def _replace_data(incumbent: Incumbent, record: SharedRecord, labels_path: Path | None) -> Output:
    project = incumbent.project
    try:
        sample, labels = _sample_to_certify(incumbent, labels_path)
    except _OnlyTestTraffic:
        text = "Test traffic cannot certify as live queries, so the current data and its certificate are kept."
        return Output(text, notes=[f"{FILE} is unchanged", "next: wait for queries"])

    path, columns = _write_export(incumbent, sample, labels)

    with suppress(Unavailable):
        collect(project)  # for the audits of the served plan

    may_keep_data = not sample.restarted_s and serves_cascade_without_alert(project)
    if may_keep_data and (shortfall := incumbent.expected_shortfall(len(sample.rows), labels)):
        return _kept_data(sample, shortfall, path)

    former = incumbent.list_data()
    hosted = [member.name for member in incumbent.pool.members if member.traits.needs_approval]
    paid = (REFERENCE_FILE,) if project.file.reference in hosted else ()

    with drafting(project, data_keys(project, sample, path) | columns, shared=paid) as candidate:
        with _sharing_error_budget(project, candidate.draft, sample):
            output = Classifiers(candidate.results).check()
            shortfall = observed_shortfall(candidate.results.stages, len(sample.rows)) if may_keep_data else None

        record.publish()
        if shortfall:
            return _kept_data(sample, shortfall, path)
        if output.failure is not None:
            return replace(output, notes=[f"{FILE} is unchanged. The sample is in {path}"])
        ignored = candidate.commit(former)

    output = Classifiers(ProjectFolder(project.folder, project.progress, project.go_on)).check()
    return replace(output, notes=replacement_notes(project, sample, ignored))


@contextmanager
def _sharing_error_budget(project: ProjectFolder, draft: DraftCache, sample: Reservoir) -> Iterator[None]:
    """Count all clones' tests on a sample's period against a draft's, and record its own even if they fail."""
    period = sample.rows[0].at_s, sample.rows[-1].at_s
    rounds = read_rounds(project.cache)

    # `ErrorBudget` has no rows for another clone's attempts, so it takes them for attempts on this sample.
    earlier = recorded_attempts(draft).beside(Looks(questions=rounds.attempts_between(*period)))
    files.write(draft.path(LOOKS_FILE), earlier)

    try:
        yield
    finally:
        if new := recorded_attempts(draft).questions[len(earlier.questions) :]:
            merge_rounds(project.cache, rounds.with_tests(new, *period, is_round=False))
            draft.keep(SAMPLES_FILE)
            draft.keep(LOOKS_FILE)


def _kept_data(sample: Reservoir, shortfall: Shortfall, path: Path) -> Output:
    rows = shortfall.advised_rows
    text = (
        f"The sample of {len(sample.rows):,} queries is too small to certify {shortfall.purpose}: it needs about "
        f"{rows:,} rows. No drift alert has fired, so the current data and its certificate are kept."
    )
    step = "wait for more queries"
    if rows > sample.max_rows:
        step = f"set `service.ledger.input_rows` to {rows}, run `{Command('up')}`, and {step}"
    return Output(text, notes=[f"{FILE} is unchanged. The sample is in {path}", f"next: {step}"])


# --- The sample ---


def _current_sample(project: ProjectFolder) -> Reservoir:
    return _merged(project, _reservoirs(project))


def _client_queries(incumbent: Incumbent, sample: Reservoir) -> Reservoir:
    """Return a sample without replayed rows, or raise `_OnlyTestTraffic` if it has no others."""
    (queries,) = without_replayed_rows(incumbent, [sample])
    if not queries.rows:
        raise _OnlyTestTraffic
    return queries


def _reservoirs(project: ProjectFolder) -> list[Reservoir]:
    """Return the samples of all routers that have not expired."""
    now_s = time.time()
    contents = _sample_files(project, now_s)
    by_name = {Path(path).name: Reservoir.from_bytes(content, path) for path, content in contents.items()}
    return [reservoir for reservoir in by_name.values() if reservoir.expires_s > now_s]


def _merged(project: ProjectFolder, reservoirs: Sequence[Reservoir]) -> Reservoir:
    """Merge the samples of all routers."""
    sample = merge_reservoirs(reservoirs, time.time())
    if sample is not None and sample.rows:
        return sample

    if not project.file.service.ledger.input_rows:
        remedy = f"set it to 10000, run `{Command('up')}`, and wait for queries"
        raise InvalidInput(Problem(f"{FILE}: service.ledger.input_rows", "must be set to sample inputs", "0", remedy))

    if _has_recent_test_traffic(project):
        raise _OnlyTestTraffic

    remedy = "wait for queries: the sample is saved periodically, and restarts when a drift alert fires"
    raise InvalidInput(Problem(str(project.folder), "has no recent sample of inputs", remedy=remedy))


def _has_recent_test_traffic(project: ProjectFolder) -> bool:
    """Return whether the ledger has test queries from the period that the sample covers."""
    since_s = time.time() - HOUR_S * project.file.service.ledger.input_hours
    with suppress(CoeError, OSError):
        collect(project, is_optional=True)
        for ledger in readers_by_plan(project.cache.path(LEDGER)):
            ledger.limit_sums_to((since_s, math.inf))
            if any(hour.test_requests and hour.last_s > since_s for hour in ledger.sums().hours):
                return True
    return False


def _sample_files(project: ProjectFolder, now_s: float) -> dict[str, bytes]:
    """Read the routers' files from the service's cluster, or else from this machine."""
    state = running(project)
    if state is not None and state.where == "cluster":
        return _fetch(project, state.address)

    if state is None and (address := default_address()) is not None:
        try:
            if contents := _fetch(project, address):
                return contents
        except Unavailable:
            if address == os.environ.get("RAY_ADDRESS"):
                raise

    delete_expired_inputs(project)
    in_home = read_sample_files(Path(remote_ledger(project)).expanduser(), now_s)
    return in_home | read_sample_files(project.cache.path(LEDGER), now_s)


def _fetch(project: ProjectFolder, address: str) -> dict[str, bytes]:
    from coe.serving.cluster.connection import connected
    from coe.serving.cluster.input_samples import fetch_sample_files  # imports Ray

    with connected(address):
        return fetch_sample_files(remote_ledger(project))


def _sample_to_certify(incumbent: Incumbent, labels_path: Path | None) -> tuple[Reservoir, list[str] | None]:
    """Return the sample with its labels. It must have all of them, since they may not be missing at random."""
    project = incumbent.project
    if project.file.is_label_free:
        return _client_queries(incumbent, _current_sample(project)), None

    if labels_path is None:
        remedy = f"run `{Command('sample')}`, label its rows, and pass them with `--labels labels.csv`"
        raise InvalidInput(Problem("--recertify", "needs labels, because the guarantee is on accuracy", remedy=remedy))

    labels = by_possible_id(read_class_names(labels_path, incumbent.pool))
    sample = _client_queries(incumbent, last_export(project) or _current_sample(project))

    if unlabeled := [row.query_id for row in sample.rows if row.query_id not in labels]:
        rule = f"lacks {len(unlabeled):,} of the {len(sample.rows):,} sampled queries, so the rest is no random sample"
        remedy = "label them too; `service.ledger.input_rows` sets the size of later samples"
        raise InvalidInput(Problem(str(labels_path), rule, f"no label for {unlabeled[0]}", remedy))
    return sample, [labels[row.query_id] for row in sample.rows]


def _write_export(incumbent: Incumbent, sample: Reservoir, labels: list[str] | None) -> tuple[Path, dict[str, str]]:
    """Write a sample to `.coe`, and delete the earlier exports that `data` does not name."""
    project = incumbent.project
    features = incumbent.features
    folder = create_export_folder(project, sample.rows[0].at_s, time.time())
    return write_sample(folder, sample, labels, features, data_settings(project).time)


def _write_empty_export(incumbent: Incumbent) -> Path:
    """Write a data file without rows, for scripts that read an export. It replaces no earlier one."""
    now_s = time.time()
    pool = incumbent.pool
    input_format = InputFormat(pool.input_dtype, pool.input_shape, pool.is_pixels)
    sample = Reservoir(input_format, max_rows=0, start_s=now_s, expires_s=now_s, restarted_s=0.0, rows=[])

    folder = create_export(incumbent.project.cache, now_s, now_s)
    path, _ = write_sample(folder, sample, None, incumbent.features)
    return path


def without_replayed_rows(incumbent: Incumbent, reservoirs: Sequence[Reservoir]) -> list[Reservoir]:
    """Return the samples without the rows of the project's data, unless clients' repetitions explain them.

    Such rows come from a load test that did not mark its requests. Clients repeat some inputs too, and a sample without
    those would be biased. The data shows how many to expect: a new query equals one of its rows about as often as a row
    equals another one (the Good-Turing estimate).
    """
    if not incumbent.has_rows:
        return list(reservoirs)

    data = incumbent.project.stages.inputs.rows
    counts = Counter(map(content_of, as_inputs(data.x, incumbent.pool)))

    # If the data is an earlier sample, its queries are still in the reservoirs. They are no replay of themselves.
    since_s = read_rounds(incumbent.project.cache).tested_until_s
    queries = [row for each in reservoirs if each.is_uniform for row in each.rows if row.at_s > since_s]
    matches = sum(row.content in counts for row in queries)
    if not matches or matches <= len(queries) * _max_repeated_share(counts, len(queries)):
        return list(reservoirs)

    announce(
        incumbent.project,
        f"{matches:,} of {len(queries):,} sampled queries are rows of the project's data, and are left out. "
        "Load tests should send the header `X-Coe-Test: 1`.",
    )
    return [
        replace(each, rows=[row for row in each.rows if row.at_s <= since_s or row.content not in counts])
        for each in reservoirs
    ]


def _max_repeated_share(counts: Counter[bytes], queries: int) -> float:
    """Return the largest plausible share of new queries that equal a row of the data."""
    rows = counts.total()
    share = sum(count for count in counts.values() if count > 1) / rows
    return share + _STANDARD_ERRORS * math.sqrt(share * (1 - share) * (1 / queries + 2 / rows))
