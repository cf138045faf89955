"""The steps of a project's life, and what must hold after each."""

from __future__ import annotations

import re
import shutil
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from unittest import mock

from hypothesis import HealthCheck, Phase, seed, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule, run_state_machine_as_test

import coe
from coe.cli.main import INTERRUPTED
from coe.errors import CannotCertify, InvalidInput, Stale, Unavailable
from coe.members.code import check_unchanged
from coe.project.draft import DraftCache
from coe.project.history import pin_notice, read_history
from coe.project.stages import cascades
from coe.project.store_entries import ENTRIES, entry_of
from coe.types.billing import DAY_S
from tests.journeys.commands import Result, run
from tests.journeys.commands import attempt as try_command
from tests.life.world import BENCH_MARK, HISTORY, SAMPLE_ROWS, World, edit_settings, read_settings, replace_tree, texts
from tests.support.git import commit, git

ROUND = "sample --recertify"
WRITES = {ROUND: 70, "sample": 12, "up": 40, "up --rollback": 30, "check": 12}
"""About as many renames and deletions as each command makes."""
EDITS = {
    "opt out": partial(edit_settings, section="service", ledger={}),
    "no history": partial(edit_settings, section="service", ledger={"input_rows": SAMPLE_ROWS}),
    "history": partial(edit_settings, section="service", ledger=HISTORY),
    "load": partial(edit_settings, section="promise", load="8/s"),
    "price": partial(edit_settings, section="machines", **{"aws/c7i.large": 0.07}),
    "guarantee": partial(edit_settings, section="promise", differs="at most 18% from large"),
    "code": lambda folder: _append(folder / "life_models.py", "# edited\n"),
}
DETOURS = {
    "commit": (["checkout {older}"], ["checkout main"]),
    "branch": (["checkout -B hotfix {older}"], ["checkout main"]),
    "reset": (["reset --hard {older}"], ["reset --hard {latest}"]),
    "stash": ([], []),
}
"""The Git commands that lead away and back. Uncommitted changes are stashed around each."""
READERS = ["report", "report --all"]
REFUSALS = {
    "sample": "has no recent sample of inputs|must be set to sample inputs",
    "up": "no earlier release",
}
"""The errors that are right in some states, besides a failed certification and the lack of another clone's rows."""
LACKS_ROWS = r"\.coe/recent/|have changed since the plan was made"
LIVE_QUERY = re.compile(rb"w\d+ w\d+ w\d+ w\d+ live(\d+);")

clones = st.integers(0, 2)
commands = st.sampled_from([ROUND, *WRITES])
percentages = st.sampled_from([50, 30, 70, 10, 90, 0, 20, 40, 45, 55, 60, 65, 75, 80, 100])


@dataclass
class Clone:
    """A folder, with what the test remembers of it."""

    folder: Path
    foreign_data: str = ""
    records: set[object] = field(default_factory=set)
    own_files: list[Path] = field(default_factory=list)

    @property
    def data(self) -> str:
        return read_settings(self.folder)["data"]["file"]


@dataclass
class Attempt:
    """A certification on live queries, as seen where it happens. `position` decides its share of the error budget."""

    folder: Path
    question: str
    position: int
    queries: set[str]
    is_round: bool
    is_released: bool = False


class Life(RuleBasedStateMachine):
    def __init__(self, world: World) -> None:
        super().__init__()
        self.world = world
        self.clones: list[Clone] = []
        self.attempts: list[Attempt] = []

        self._patches = ExitStack()
        self._patches.enter_context(mock.patch.object(cascades, "ErrorBudget", _watched_budget(self.attempts)))

    def teardown(self) -> None:
        self._patches.close()

    # --- Steps ---

    @initialize(
        has_student=st.sampled_from([False, False, False, True]),
        is_retrained=st.booleans(),
        has_history=st.sampled_from([True, True, False]),
        has_clone=st.booleans(),
    )
    def start(self, has_student: bool, is_retrained: bool, has_history: bool, has_clone: bool) -> None:
        """Begin well into a life, since a history is too short to get there often."""
        self.clones = [Clone(self.world.start(has_student=has_student, is_retrained=is_retrained))]
        self.attempts.clear()  # the start is built once, so only the first history would see its round

        if not has_history:
            self.edit(0, "no history")
        if has_clone:
            self.clone(0)

    @rule(who=clones, name=st.sampled_from(list(EDITS)))
    def edit(self, who: int, name: str) -> None:
        EDITS[name](self._clone(who).folder)

    @rule(who=clones)
    def check(self, who: int) -> None:
        self.run(who, "check")

    @rule(who=clones, command=st.sampled_from(["up", "up --resume"]))
    def deploy(self, who: int, command: str) -> None:
        self.run(who, command)

    @rule()
    def traffic(self) -> None:
        self.world.send_traffic()

    @rule(who=clones)
    def bench(self, who: int) -> None:
        self.run(who, "bench")

        files = (path for path in self.world.ledger.rglob("*") if path.is_file())
        assert not any(BENCH_MARK.encode() in path.read_bytes() for path in files), "test traffic was sampled"

    @rule(who=clones)
    def sample(self, who: int) -> None:
        clone = self._clone(who)
        if exported := self.run(who, "sample").stdout.strip():
            clone.own_files.append(Path(exported).with_name("labels.csv"))
            (clone.folder / clone.own_files[-1]).write_text("id,label\n")

    @rule(who=clones, after_traffic=st.booleans())
    def recertify(self, who: int, after_traffic: bool) -> None:
        if after_traffic:
            self.traffic()
        self.run(who, ROUND)

    @rule(who=clones)
    def roll_back(self, who: int) -> None:
        self.run(who, "up --rollback")

    @rule(who=clones)
    def clone(self, who: int) -> None:
        origin = self._clone(who)
        folder = self.world.clone(origin.folder, f"clone-{len(self.clones)}")
        self.clones.append(Clone(folder, origin.data if origin.data.startswith(".coe") else ""))

    @rule(who=clones)
    def commit(self, who: int) -> None:
        commit(self._clone(who).folder)

    @rule(who=clones, name=st.sampled_from(list(DETOURS)), age=st.integers(0, 3), reader=st.sampled_from(READERS))
    def take_detour(self, who: int, name: str, age: int, reader: str) -> None:
        """Read an older version of the project. Afterward, it must have the same queries, plan and answers."""
        folder = self._clone(who).folder
        before = self._state_of(folder)

        commits = git(folder, "rev-list --reverse HEAD").split()
        revisions = {"older": commits[age % len(commits)], "latest": commits[-1]}
        away, back = ([command.format(**revisions) for command in way] for way in DETOURS[name])
        if git(folder, "status --porcelain"):
            away.insert(0, "stash --include-untracked")
            back.append("stash pop")

        git(folder, "status", *away)
        try_command(folder, *reader.split())
        git(folder, "reset --hard", "clean --force -d", *back)

        assert self._state_of(folder) == before, "a detour has changed the project"

    def _state_of(self, folder: Path) -> object:
        try:
            results = self._answers_and_bills(folder)
        except InvalidInput as error:  # a clone may lack the rows
            results = type(error)
        return results, _live_batches(folder)

    @rule(days=st.sampled_from([0.4, 2, 20, 100]))
    def let_days_pass(self, days: float) -> None:
        self.world.now_s += days * DAY_S

    @rule(who=clones, command=commands, percent=percentages)
    def kill(self, who: int, command: str, percent: int) -> None:
        self.run(who, command, killed_after=WRITES[command] * percent // 100)

    @rule(who=clones, first=commands, other=clones, second=st.sampled_from(["sample", *WRITES]), percent=percentages)
    def run_two(self, who: int, first: str, other: int, second: str, percent: int) -> None:
        writes = WRITES[first] * percent // 100
        self.world.overlap(partial(self.run, who, first), partial(self.run, other, second), writes)

    def run(self, who: int, command: str, killed_after: int | None = None) -> Result | None:
        clone = self._clone(who)
        data = clone.data
        earlier = len(self.attempts)

        if killed_after is None:
            result = self.world.run(clone.folder, command)
        else:
            result = self.world.kill(clone.folder, command, killed_after)

        for attempt in self.attempts[earlier:]:
            if attempt.folder == clone.folder.resolve():
                attempt.is_released = clone.data != data
                if result is None and not (attempt.is_round or attempt.is_released):
                    self.attempts.remove(attempt)  # nobody has learned its outcome

        outcome = "killed" if result is None else f"exit {result.exit_code}"
        self.world.outcomes[f"{command}: {outcome}{'' if clone.data == data else ', new data'}"] += 1
        if result is not None:
            self._judge(clone, command.split()[0], result)
        return result

    def _judge(self, clone: Clone, verb: str, result: Result) -> None:
        if result.exit_code == INTERRUPTED:
            raise KeyboardInterrupt

        causes = filter(None, [REFUSALS.get(verb), clone.data == clone.foreign_data and LACKS_ROWS])
        is_refused = result.exit_code == 2 and any(re.search(cause, result.error) for cause in causes)
        assert result.exit_code in (0, CannotCertify.exit_code) or is_refused, result

        self._assert_expired(clone.folder)

    def _clone(self, who: int) -> Clone:
        return self.clones[-1 - who % len(self.clones)]

    # --- Invariants ---

    @invariant()
    def everything_holds(self) -> None:
        self._assert_served_is_certified()
        self._assert_budget_is_spent_once()
        assert not _live_batches(self.world.cluster.folder), "live queries were uploaded"

        for clone in self.clones:
            # Opening a project tidies it, so a copy is opened, and the next command meets the untidy original.
            project = coe.open(replace_tree(clone.folder, self.world.root / "copy"))
            assert clone.data == clone.foreign_data or project.data_files[0].exists(), "the data is lost"

            self._assert_expired(project.folder)
            self._assert_records_remain(clone, project)
            self._assert_caches_do_not_matter(project.folder)

    def _assert_served_is_certified(self) -> None:
        plan = self.world.cluster.plan
        assert plan.cascade.certificate.cascade_fingerprint == plan.cascade.unmonitored.tiers_fingerprint()
        for member in plan.pool.members:
            assert member.sha256
            check_unchanged(member, self.world.cluster.package(member.name))

    def _assert_budget_is_spent_once(self) -> None:
        failed_rounds = 0
        for number, attempt in enumerate(self.attempts):
            reused = {other.question for other in self.attempts[:number] if len(other.queries & attempt.queries) > 5}
            if attempt.is_round:
                assert not reused, "a round has reused queries"
                assert attempt.position > failed_rounds, "a round has reused error budget"
                failed_rounds = 0 if attempt.is_released else failed_rounds + 1
            elif attempt.question not in reused:
                assert attempt.position > len(reused), "a test has reused error budget"

    def _assert_expired(self, folder: Path) -> None:
        settings = read_settings(folder)
        ledger = settings["service"]["ledger"]

        for path, batches in _live_batches(folder).items():
            assert path.parts[0] == ".coe", path
            assert entry_of(path.relative_to(".coe").as_posix()).role == "private rows", path
            if path.parent != Path(settings["data"]["file"]).parent:
                age_days = (self.world.now_s - self.world.sent_s[min(batches)]) / DAY_S
                assert age_days < ledger.get("history_days", 90) + 0.01, f"{path} outlives its retention"

    def _assert_records_remain(self, clone: Clone, project: coe.Project) -> None:
        cache = project.cache
        names = {path.name for path in cache.folder.glob("[!.]*") if entry_of(path.name).role == "record"}

        records: set[object] = names - {"deployment.json"}  # a failed certification withdraws it
        records |= {path.name for name in ("ledger", "served") for path in cache.path(name).glob("[!.]*")}
        records |= set(range(read_history(cache, is_local=False).last_number))
        records |= set(coe.read(cache.path("looks.yaml")).questions if "looks.yaml" in names else ())
        records |= set(coe.read(cache.path("rounds.json")).tests if "rounds.json" in names else ())

        assert records >= clone.records, f"records are lost: {clone.records - records}"
        assert all((project.folder / path).exists() for path in clone.own_files), "a user's file is lost"
        clone.records = records

    def _assert_caches_do_not_matter(self, folder: Path) -> None:
        """Compare the results with and without the caches, whenever these have changed."""
        caches = [folder / ".coe" / path for entry in ENTRIES if entry.role == "cache" for path in entry.paths]
        state = tuple(path.read_bytes() for path in (folder / "coe.yaml", *folder.glob(".coe/made.json")))
        if state in self.world.compared or not (folder / ".coe/deployment.json").exists():
            return

        before = self._answers_and_bills(folder)
        for path in caches:
            if path.is_dir():
                shutil.rmtree(path)
            path.unlink(missing_ok=True)

        assert self._answers_and_bills(folder) == before
        self.world.compared.add(state)

    def _answers_and_bills(self, folder: Path) -> object:
        project = coe.open(folder)
        try:
            answers = project.predict(texts(50, seed=0)).tolist()
        except (CannotCertify, Stale) as error:
            return type(error)
        except Unavailable:
            assert pin_notice(project.cache)
            return run(folder, "report", "--all", "--json").json()

        plan = project._local_cascade.plan
        bills = run(folder, "report", "--all", "--json").json()
        return answers, plan.cascade, plan.cost, bills


def explore(world: World, *, histories: int, steps: int, first_seed: int, machine: type = Life) -> None:
    """Run random histories. A failing one is printed as it is, because each attempt to shrink it takes seconds."""
    options = settings(
        max_examples=histories,
        stateful_step_count=steps,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
        report_multiple_bugs=False,
    )

    @seed(first_seed)
    def create() -> RuleBasedStateMachine:
        world.outcomes["histories"] += 1
        return machine(world)

    run_state_machine_as_test(create, settings=options)


def _watched_budget(attempts: list[Attempt]) -> type:
    class WatchedBudget(cascades.ErrorBudget):
        def __init__(self, cache, sample, input_format, round_settings=None) -> None:
            super().__init__(cache, sample, input_format, round_settings)
            self.queries = set(sample.items.tolist())
            self.is_round = round_settings is not None

        def record(self, looks) -> None:
            if isinstance(self._cache, DraftCache) and looks != self.looks:
                folder = self._cache.folder.parent.resolve()
                attempts.append(Attempt(folder, looks.questions[-1], len(looks.questions), self.queries, self.is_round))
            super().record(looks)

    return WatchedBudget


def _live_batches(folder: Path) -> dict[Path, set[int]]:
    """Return the batches of live queries in each file that has any."""
    paths = (path for path in folder.rglob("*") if path.is_file())
    batches = {path.relative_to(folder): set(map(int, LIVE_QUERY.findall(path.read_bytes()))) for path in paths}
    return {path: numbers for path, numbers in batches.items() if numbers}


def _append(path: Path, text: str) -> None:
    path.write_text(path.read_text() + text)
