"""Bad input, one case after the other: what is said, and which exit code it has."""

from __future__ import annotations

import dataclasses
import json
import os
import pkgutil
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import yaml

import coe
from coe.cascade.evaluate import evaluate
from coe.errors import CoeError, InvalidInput, WrongKind
from coe.io.storage import files, parsing
from coe.placement.solver.call_prices import call_prices
from coe.types import Cascade, Fleet, Front, Plan, Pool, Prices, Profiles, Workload
from coe.types.servers import ServerSpeeds
from coe.utils.plugins import import_path
from tests.support import factories
from tests.support.calibration import calibrate

CASCADE: dict[str, Any] = {
    "kind": "cascade",
    "version": 1,
    "tiers": [{"members": ["small", "other"], "quorum": 2}, {"members": ["large"]}],
}
OFFER = factories.offer().model_dump(mode="json", exclude_none=True)


def edited(data: dict[str, Any], path: str, value: Any) -> dict[str, Any]:
    """A deep copy with one place changed; `path` like tiers.0.quorum, value `...` deletes."""
    copy: dict[str, Any] = yaml.safe_load(yaml.safe_dump(data))
    here: Any = copy
    *way, last = [int(part) if part.isdigit() else part for part in path.split(".")]
    for part in way:
        here = here[part]
    if value is ...:
        del here[last]
    else:
        here[last] = value
    return copy


def prices(**changes: Any) -> dict[str, Any]:
    return {"kind": "prices", "version": 1, "offers": [{k: v for k, v in {**OFFER, **changes}.items() if v is not ...}]}


CASES: list[tuple[str, dict[str, Any], str]] = [
    (
        "unknown key",
        edited(CASCADE, "tiers.0.quorom", 2),
        "tiers[0].quorom: is not a known key; did you mean 'quorum'?",
    ),
    ("unknown key on top", edited(CASCADE, "tires", []), "tires: is not a known key; did you mean 'tiers'?"),
    ("quorum too high", edited(CASCADE, "tiers.0.quorum", 3), "tiers[0]: quorum 3 exceeds the tier's 2 models"),
    ("quorum one", edited(CASCADE, "tiers.0.quorum", 1), "tiers[0]: quorum 1 always accepts"),
    ("quorum as share", edited(CASCADE, "tiers.0.quorum", 0.67), "tiers[0].quorum: input should be a valid integer"),
    ("no gate", edited(CASCADE, "tiers.0.quorum", ...), "tiers[0] always accepts, so tiers[1] is never reached"),
    (
        "gate on the last",
        edited(CASCADE, "tiers.1", {"members": ["a", "b"], "quorum": 2}),
        "tiers[1] is the last tier and must",
    ),
    (
        "threshold never",
        edited(CASCADE, "tiers.0", {"members": ["a"], "rule": "score", "threshold": 1.5}),
        "threshold must be in (0, 1], got 1.5: it would never accept",
    ),
    (
        "threshold always",
        edited(CASCADE, "tiers.0", {"members": ["a"], "rule": "score", "threshold": 0.0}),
        "it would always accept",
    ),
    ("same member twice", edited(CASCADE, "tiers.1.members", ["small"]), "'small' appears twice"),
    ("no tiers", edited(CASCADE, "tiers", []), "tiers: needs at least 1 entries"),
    ("negative price", prices(usd_per_hour=-1.2), "offers[0].usd_per_hour: must be >= 0, got -1.2"),
    ("missing price", prices(usd_per_hour=...), "offers[0].usd_per_hour: is missing"),
    ("quoted price", prices(usd_per_hour="1.2"), 'offers[0].usd_per_hour: input should be a valid number, got "1.2"'),
    ("NaN price", prices(usd_per_hour=float("nan")), "offers[0].usd_per_hour: must be a finite number"),
    ("no source", prices(source=...), "offers[0].source: is missing"),
    ("no date", prices(date="yesterday"), "offers[0].date: must match"),
    (
        "name",
        edited(CASCADE, "tiers.0.members", ["\u6a21\u578b"]),
        "members[0]: may contain only ASCII letters, digits and _ . + - /",
    ),
    (
        "name is shown",
        edited(CASCADE, "tiers.0.members", ["Gr\u00f6\u00dfe"]),
        'only dots, got "Gr\u00f6\u00dfe"',
    ),
    ("other currency", {**prices(), "currency": "EUR"}, "currency: must be 'USD', got \"EUR\""),
    ("wrong version", {**CASCADE, "version": 0}, "version: must be 1, got 0"),
    (
        "newer version",
        {**CASCADE, "version": 2},
        "newer release of coe; this release reads up to version 1, got version 2",
    ),
]


@pytest.mark.parametrize(("data", "message"), [c[1:] for c in CASES], ids=[c[0] for c in CASES])
def test_errors_name_the_file_and_key(tmp_path: Path, data: dict[str, Any], message: str) -> None:
    path = tmp_path / "input.yaml"
    path.write_text(yaml.safe_dump(data))
    with pytest.raises(InvalidInput, match=re.escape(message)) as refused:
        files.read_any(path)
    assert str(path) in str(refused.value)


def test_all_errors_are_reported_with_their_lines(tmp_path: Path) -> None:
    path = tmp_path / "cascade.yaml"
    path.write_text(
        "kind: cascade\nversion: 1\ntiers:\n- members: [a, b]\n  quorom: 2\n- members: [c]\n  threshold: '1'\n"
    )
    with pytest.raises(InvalidInput) as caught:
        files.read(path, Cascade)
    assert [str(p).removeprefix(str(path)) for p in caught.value.problems] == [
        ":5: tiers[0].quorom: is not a known key; did you mean 'quorum'?",
        ':7: tiers[1].threshold: input should be a valid number, got "1"',
    ]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("kind: cascade\ntiers: [", "input.yaml:2: is not valid YAML"),
        ("", "must be a YAML mapping of keys to values, got an empty file"),
        ("- a\n- b\n", "got a list"),
        ("just words", "got a str"),
        ("kind: plan\nversion: 1\n", "must be a file of kind cascade, got kind 'plan'"),
        ("version: 1\n", "must be a file of kind cascade, got no `kind`"),
        ("kind: cascade\nversion: 1\nname: a\nname: b\n", "input.yaml:4: name: appears twice"),
        ("kind: cascade\n\tversion: 1\n", "is not valid YAML"),
        ("\x7fELF", "is not valid YAML"),
        ("kind: cascade\nversion: 1\ntiers: &a [*a]\n", "is not a valid coe file, got maximum recursion depth"),
        ("kind: cascade\nversion: " + "9" * 5000, "is not a valid coe file, got Exceeds the limit"),
        ("kind: cascade\ntiers: !!set {a}\n", "contains an unsupported value"),
        ("kind: [cascade]\n", "must be a file of kind cascade"),
    ],
    ids=[
        *("truncated", "empty", "list", "words", "other kind", "no kind", "repeated key", "tab", "binary"),
        *("in itself", "endless number", "set", "list of kinds"),
    ],
)
def test_malformed_files_are_rejected(tmp_path: Path, text: str, message: str) -> None:
    path = tmp_path / "input.yaml"
    path.write_text(text)
    with pytest.raises(InvalidInput) as caught:
        files.read(path, Cascade)
    assert message in str(caught.value)
    assert caught.value.exit_code == 2


def test_missing_file_suggests_a_similar_name(tmp_path: Path) -> None:
    (tmp_path / "cascade.yaml").write_text("")
    with pytest.raises(InvalidInput, match="cascad.yaml: does not exist; did you mean .*cascade.yaml"):
        files.read(tmp_path / "cascad.yaml", Cascade)


def test_numbers_like_1e_3_are_numbers_and_dates_stay_text(tmp_path: Path) -> None:
    path = tmp_path / "workload.yaml"
    path.write_text(
        "kind: workload\nversion: 1\nrate_per_s: 1e2\nlatency_s: 5e-1\nreference: large\nmax_accuracy_loss: 1e-2\n"
    )
    work = files.read(path, Workload)
    assert (work.rate_per_s, work.latency_s, work.max_accuracy_loss) == (100.0, 0.5, 0.01)
    offers = tmp_path / "prices.yaml"
    offers.write_text(yaml.safe_dump(prices()).replace("'2026-11-01'", "2026-11-01"))
    assert files.read(offers, Prices).offers[0].date == "2026-11-01"


@pytest.mark.parametrize("suffix", [".yaml", ".json"])
def test_written_files_read_back_unchanged(tmp_path: Path, suffix: str) -> None:
    single = factories.cascade().model_copy(update={"certificate": None})
    for noun in (single, factories.prices(), factories.profiles(), factories.workload(), factories.pool()):
        path = tmp_path / f"file{suffix}"
        files.write(path, noun, "a comment")
        assert files.read(path, type(noun)) == noun


def test_a_fleet_serves_as_a_price_list_with_its_node_counts_as_quota(tmp_path: Path) -> None:
    path = tmp_path / "fleet.yaml"
    files.write(path, Fleet(name="f", nodes=({"offer": OFFER, "count": 3, "cpu_share": 0.5},)))  # type: ignore[arg-type]
    assert files.read_prices(path).offers[0].quota == 3
    files.write(path, factories.cascade())
    with pytest.raises(WrongKind, match="prices or fleet, got kind 'cascade'"):
        files.read_prices(path)


# --- Writing ---


def test_a_failed_write_leaves_the_old_file_and_nothing_else(tmp_path: Path) -> None:
    path = tmp_path / "plan.yaml"
    path.write_text("old")

    def fails(_file: object) -> None:
        raise RuntimeError("disk full")

    with pytest.raises(RuntimeError):
        files.write_atomically(path, fails)
    assert path.read_text() == "old"
    assert os.listdir(tmp_path) == ["plan.yaml"]


def test_writing_to_a_folder_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(InvalidInput, match="is a folder; specify a file in it"):
        files.write(tmp_path, factories.cascade())


def test_writing_into_a_missing_folder_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(InvalidInput, match="does not exist; create it first"):
        files.write(tmp_path / "no" / "x.yaml", factories.cascade())


# --- Predictions ---


def test_predictions_read_back_unchanged(tmp_path: Path) -> None:
    table = factories.table(missing=0.1)
    files.write_predictions(tmp_path / "p.npz", table)
    read = files.read_predictions(tmp_path / "p.npz")
    assert read.fingerprint() == table.fingerprint()
    assert read.sources == table.sources
    with pytest.raises(ValueError, match="read-only"):
        read.labels[0] = 1


def table_with(**changes: Any) -> None:
    table = factories.table(n=40)
    fields = {
        name: getattr(table, name) for name in ("members", "classes", "items", "labels", "splits", "answers", "probs")
    }
    for name, change in changes.items():
        array = fields[name].copy()
        change(array)
        fields[name] = array
    type(table)(**fields)


def put(*index: int, value: float) -> Any:
    def change(array: np.ndarray) -> None:
        array[index] = value

    return change


def repeat_the_first(items: np.ndarray) -> None:
    items[1] = items[0]


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"probs": put(3, 1, 0, value=np.nan)}, "item 'item-00003', model 'middle': probabilities must not be NaN"),
        ({"probs": put(4, 0, 2, value=-0.1)}, "item 'item-00004', model 'small': probabilities must not be negative"),
        ({"probs": put(5, 3, 1, value=0.9)}, "item 'item-00005', model 'large': probabilities must sum to 1"),
        ({"labels": put(7, value=9)}, r"item 'item-00007': the label must be in 0\.\.4, got 9"),
        ({"answers": put(2, 1, value=5)}, r"item 'item-00002', model 'middle': the answer must be in 0\.\.4, got 5"),
        ({"items": repeat_the_first}, "every item id must be unique, got 'item-00000' more than once"),
        (
            {"splits": lambda s: s.__setitem__(0, "dev")},
            "must be among train, calibration, certification, test, got dev",
        ),
    ],
)
def test_unusable_predictions_are_refused_with_item_and_member(changes: dict[str, Any], message: str) -> None:
    with pytest.raises(InvalidInput, match=message):
        table_with(**changes)


def test_members_must_have_answered_the_same_items() -> None:
    table = factories.table(n=40)
    with pytest.raises(
        InvalidInput, match=r"answers must have shape \(40, 4\), got \(39, 4\); all models need the same"
    ):
        type(table)(table.members, table.classes, table.items, table.labels, table.splits, table.answers[:39])


def test_a_truncated_or_foreign_npz_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "p.npz"
    files.write_predictions(path, factories.table(n=40))
    path.write_bytes(path.read_bytes()[:200])
    with pytest.raises(InvalidInput, match="is not a readable NPZ file"):
        files.read_predictions(path)
    np.savez(path, x=np.zeros(3))
    with pytest.raises(WrongKind, match="must be a file of kind coe-predictions"):
        files.read_predictions(path)
    np.savez(path, header=np.array([{"a": 1}], dtype=object))
    with pytest.raises(InvalidInput, match="pickled arrays are not read"):
        files.read_predictions(path)


def test_every_kind_of_file_is_known_to_read() -> None:
    sources = "".join(path.read_text(encoding="utf-8") for path in Path(coe.__file__).parent.rglob("*.py"))
    declared = re.findall(r'kind: Literal\["(\w+)"\] = .*\n +version:', sources)
    classes = files.KINDS | {kind: pkgutil.resolve_name(name) for kind, name in files.LAZY_KINDS.items()}
    assert sorted(declared) == sorted(classes), "each kind belongs to one class"
    assert all(each.model_fields["kind"].default == kind for kind, each in classes.items())


@pytest.mark.parametrize(("entry", "counts"), [(', "counts": [3, 5]', (3, 5)), ("", None)])
def test_token_counts_with_the_kind_of_client_tokens_are_read(tmp_path: Path, entry: str, counts: object) -> None:
    (tmp_path / "tokens").mkdir()
    (tmp_path / "tokens/model.json").write_text(f'{{"kind": "tokens", "version": 1{entry}}}')
    (tmp_path / "tokens/clients.json").write_text('{"kind": "tokens", "version": 1, "tokens": []}')

    coe.write(tmp_path / "rewritten.json", coe.read(tmp_path / "tokens/model.json"))

    assert coe.read(tmp_path / "rewritten.json").counts == counts
    assert coe.read(tmp_path / "tokens/clients.json").tokens == ()


def test_imported_speeds_are_read(tmp_path: Path) -> None:
    coe.write(tmp_path / "speeds.yaml", ServerSpeeds())
    assert coe.read(tmp_path / "speeds.yaml") == ServerSpeeds()


def header(**changes: Any) -> np.ndarray:
    known = {"kind": "coe-predictions", "version": 1, "members": ["a"], "classes": ["x", "y"]}
    return np.array(json.dumps({**known, **changes}))


@pytest.mark.parametrize(
    ("arrays", "message"),
    [
        ({"header": np.array("{")}, "must be a file of kind coe-predictions"),
        ({"header": np.array("[1]")}, "must be a file of kind coe-predictions"),
        ({"header": header(kind="plan")}, "got kind 'plan'"),
        ({"header": header(version=0)}, "header.version: must be 1, got 0"),
        ({"header": header(version=2)}, "newer release of coe"),
        ({"header": header(members=None)}, "header.members: must be a list of names, got null"),
        ({"header": header(classes=[1, 2])}, "header.classes: must be a list of names"),
        ({"labels": np.array([0.5])}, r"labels: must contain class indices \(integers\), got float64"),
        ({"answers": np.array([["0"]])}, r"answers: must contain class indices \(integers\), got <U1"),
        ({"probs": np.array([[[1, 0]]])}, "probs: must contain probabilities"),
    ],
)
def test_malformed_prediction_tables_are_rejected(tmp_path: Path, arrays: dict[str, Any], message: str) -> None:
    good = {
        "header": header(),
        "items": np.array(["i"]),
        "labels": np.array([0]),
        "splits": np.array(["test"]),
        "answers": np.array([[0]]),
    }
    np.savez(tmp_path / "good.npz", **good)
    assert len(files.read_predictions(tmp_path / "good.npz")) == 1
    np.savez(tmp_path / "p.npz", **{**good, **arrays})
    with pytest.raises(InvalidInput, match=message):
        files.read_predictions(tmp_path / "p.npz")


# --- The way of a plan, from a folder in which one thing is wrong ---


def searched() -> Front:
    table, workload = files.read_predictions("predictions.npz"), files.read("workload.yaml", Workload)
    prices, profiles = files.read_prices("prices.yaml"), files.read("profiles.yaml", Profiles)
    costs = call_prices(table, None, profiles, prices, workload, 2.0, "prices.yaml")
    return coe.search(table, costs, workload.reference, workload.max_accuracy_loss, workload.delta)


def evaluated() -> object:
    return evaluate(files.read("cascade.yaml", Cascade), files.read_predictions("predictions.npz"))


def planned() -> Plan:
    return coe.plan(
        files.read("ready.yaml", Cascade),
        files.read_predictions("predictions.npz"),
        files.read("pool.yaml", Pool),
        files.read("profiles.yaml", Profiles),
        files.read_prices("prices.yaml"),
        files.read("workload.yaml", Workload),
    )


STEPS: dict[str, Callable[[], object]] = {"search": searched, "evaluate": evaluated, "plan": planned}


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A folder in which every step works, and the current one."""
    monkeypatch.chdir(tmp_path)
    table = dataclasses.replace(factories.table(n=4000), sources={})
    shape = factories.cascade(rule="vote")
    files.write_predictions("predictions.npz", table)
    files.write("pool.yaml", factories.pool())
    files.write("cascade.yaml", shape)
    files.write("ready.yaml", calibrate(shape, table, "large", 0.05, 0.05))
    files.write("profiles.yaml", factories.profiles())
    files.write("prices.yaml", factories.prices())
    files.write("workload.yaml", factories.workload())
    return tmp_path


Change = Callable[[], object]


def in_file(name: str, path: str, value: Any) -> Change:
    """Change one place of a YAML file; `...` deletes it."""
    file = Path(name)
    return lambda: file.write_text(yaml.safe_dump(edited(yaml.safe_load(file.read_text()), path, value)))


def in_arrays(**changes: Callable[[np.ndarray], Any]) -> Change:
    """Replace arrays of the predictions, whatever the result."""

    def change() -> None:
        arrays = dict(np.load("predictions.npz"))
        np.savez("predictions.npz", **{**arrays, **{name: edit(arrays[name]) for name, edit in changes.items()}})

    return change


def with_at(*index: int, value: float) -> Callable[[np.ndarray], np.ndarray]:
    def edit(array: np.ndarray) -> np.ndarray:
        array[index] = value
        return array

    return edit


def cut(name: str, keep: int) -> Change:
    return lambda: Path(name).write_bytes(Path(name).read_bytes()[:keep])


def without_profiles_of(member: str) -> Change:
    def change() -> None:
        kept = tuple(p for p in factories.profiles().profiles if p.member != member)
        files.write("profiles.yaml", Profiles(profiles=kept))

    return change


def replaced(name: str, text: str) -> Change:
    return lambda: Path(name).write_text(text)


def in_two_classes() -> None:
    table = dataclasses.replace(factories.table(n=4000, classes=2), sources={})
    files.write_predictions("predictions.npz", table)
    in_file("cascade.yaml", "tiers.0.quorum", 2)()


def no_calibration(splits: np.ndarray) -> np.ndarray:
    return np.where(splits == "calibration", "train", splits)


TROUBLES: list[tuple[str, str, Change, int, str]] = [
    ("unknown key", "plan", in_file("workload.yaml", "latency_ms", 5), 2, "latency_ms: is not a known key"),
    ("quorum too high", "evaluate", in_file("cascade.yaml", "tiers.0.quorum", 4), 2, "quorum 4 exceeds the tier's 3"),
    (
        "a tier that never accepts",
        "evaluate",
        in_file("cascade.yaml", "tiers.0", {"members": ["small"], "rule": "score", "threshold": 1.5}),
        2,
        "it would never accept",
    ),
    (
        "a tier that always accepts",
        "evaluate",
        in_file("cascade.yaml", "tiers.0.quorum", ...),
        2,
        "tiers[0] always accepts, so tiers[1] is never reached",
    ),
    (
        "a tier that always accepts with two classes",
        "evaluate",
        in_two_classes,
        2,
        "tiers[0]: quorum 2 of 3 models always accepts with 2 classes",
    ),
    ("no profile, searching", "search", without_profiles_of("large"), 2, "profiles: large: has no profile on any"),
    ("no profile, planning", "plan", without_profiles_of("large"), 2, "profiles: large: has no profile on any"),
    (
        "no prediction",
        "evaluate",
        in_file("cascade.yaml", "tiers.1.members", ["huge"]),
        2,
        "predictions: no predictions for huge; run these models on the same items",
    ),
    (
        "no such reference",
        "search",
        in_file("workload.yaml", "reference", "huge"),
        2,
        "'huge' is not in the predictions; available: small, middle, other, large",
    ),
    ("not in the pool", "plan", in_file("pool.yaml", "members.3.name", "huge"), 2, "no model is named 'large'"),
    (
        "mismatched items",
        "evaluate",
        in_arrays(answers=lambda a: a[:-1]),
        2,
        "answers must have shape (4000, 4), got (3999, 4); all models need the same items",
    ),
    (
        "NaN",
        "search",
        in_arrays(probs=with_at(3, 1, 0, value=np.nan)),
        2,
        "predictions.npz: predictions: item 'item-00003', model 'middle': probabilities must not be NaN",
    ),
    ("negative", "search", in_arrays(probs=with_at(3, 1, 0, value=-0.5)), 2, "probabilities must not be negative"),
    ("sum", "search", in_arrays(probs=lambda p: p * np.float32(0.9)), 2, "probabilities must sum to 1"),
    ("no items to search on", "search", in_arrays(splits=no_calibration), 2, "the split 'calibration' has no items"),
    ("negative price", "plan", in_file("prices.yaml", "offers.1.usd_per_hour", -1), 2, "must be >= 0, got -1"),
    (
        "missing price",
        "search",
        in_file("prices.yaml", "offers.1.usd_per_hour", ...),
        2,
        "offers[1].usd_per_hour: is missing",
    ),
    (
        "no such instance type",
        "plan",
        in_file("workload.yaml", "router_node_type", "huge"),
        2,
        "no offer has node_type 'huge'; known: cpu-node, t4-node, a100-node",
    ),
    ("truncated", "plan", replaced("workload.yaml", "kind: workload\nversion: [1"), 2, "is not valid YAML"),
    ("truncated archive", "search", cut("predictions.npz", 500), 2, "is not a readable NPZ file"),
    ("not YAML", "evaluate", replaced("cascade.yaml", "\x7fELF\0\1"), 2, "is not valid YAML"),
    ("not text", "plan", lambda: Path("pool.yaml").write_bytes(b"\xff\xfe\x00"), 2, "cannot be read as text"),
    ("wrong kind", "plan", replaced("pool.yaml", "kind: plan\n"), 2, "must be a file of kind pool, got kind 'plan'"),
    (
        "certificate of other predictions",
        "plan",
        in_arrays(labels=lambda y: np.roll(y, 1)),
        2,
        "the predictions have changed since it was certified on them",
    ),
    (
        "certificate of other tiers",
        "plan",
        in_file("ready.yaml", "tiers.0.members", ["other", "middle", "small"]),
        2,
        "its tiers changed after they were certified",
    ),
    (
        "no certificate",
        "plan",
        in_file("ready.yaml", "certificate", ...),
        2,
        "has no certificate",
    ),
    ("too fast", "plan", in_file("workload.yaml", "latency_s", 0.001), 3, "the latency promise of 0.001 s"),
    ("too many", "plan", in_file("workload.yaml", "rate_per_s", 1e7), 3, "would make a plan feasible"),
]


@pytest.mark.slow
@pytest.mark.usefixtures("folder")
@pytest.mark.parametrize("step", STEPS)
def test_each_step_accepts_valid_input(step: str) -> None:
    STEPS[step]()


@pytest.mark.usefixtures("folder")
@pytest.mark.parametrize(("step", "change", "code", "message"), [t[1:] for t in TROUBLES], ids=[t[0] for t in TROUBLES])
def test_bad_input_is_explained(step: str, change: Change, code: int, message: str) -> None:
    change()
    with pytest.raises(CoeError, match=re.escape(message)) as refused:
        STEPS[step]()
    assert refused.value.exit_code == code


def test_a_key_that_appears_twice_in_json_is_refused(tmp_path: Path) -> None:
    """Front files are JSON, in which the last of two equal keys would win."""
    (tmp_path / "front.json").write_text('{"kind": "front", "version": 1, "version": 2}')
    with pytest.raises(InvalidInput, match="version: appears twice"):
        files.read_any(tmp_path / "front.json")


def test_a_module_that_fails_to_import_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "broken_rules.py").write_text("raise RuntimeError('no licence')")
    monkeypatch.syspath_prepend(str(tmp_path))
    with pytest.raises(InvalidInput, match="RuntimeError: no licence"):
        import_path("broken_rules:mine", "rule")


@pytest.mark.slow
def test_fast_and_strict_yaml_loaders_agree(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """They have another reader, for speed: the same values, the same lines in messages, and the same limit of levels."""
    path = tmp_path / "long.yaml"
    rows = "".join(
        f"- {{name: m{n}, share: 1e-{n % 9}, since: 2024-01-01, used: yes, text: 'ü: {n}'}}\n" for n in range(600)
    )
    path.write_text(f"kind: prices\nrows:\n{rows}", encoding="utf-8")
    quick = files.parsed(path)
    monkeypatch.setattr(parsing, "FAST_LOADER_MIN_CHARS", 10**9)
    assert quick == files.parsed(path)
    assert quick["rows"][1] == {"name": "m1", "share": 0.1, "since": "2024-01-01", "used": True, "text": "ü: 1"}
    monkeypatch.undo()
    for added, why in (("a: " + "[" * 2000, "levels deep"), ("kind: prices\n", f"{path}:603: kind: appears twice")):
        path.write_text(f"kind: prices\nrows:\n{rows}{added}", encoding="utf-8")
        with pytest.raises(InvalidInput, match=re.escape(why)):
            files.parsed(path)


def test_write_stores_a_prediction_table_that_read_opens(tmp_path):
    table = factories.table(n=40)

    coe.write(tmp_path / "table.npz", table)

    np.testing.assert_array_equal(coe.read(tmp_path / "table.npz").probs, table.probs)
    with pytest.raises(InvalidInput, match=r"must end in \.npz"):
        coe.write(tmp_path / "table.yaml", table)
