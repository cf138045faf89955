"""`coe score` on one machine: its output, its estimate and bill, and what it refuses."""

from __future__ import annotations

import csv
import json
import re
import shutil
from collections import Counter
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as arrow
import pytest
import yaml
from pyarrow import csv as arrow_csv
from pyarrow import parquet

import coe
from coe.cli.main import run
from coe.scoring.jobs.pilot import TIMED_RUNS
from coe.scoring.source import TableSource
from tests.scoring import case
from tests.scoring.case import FLAGS, OPTIONS, assert_scored, calls, write_parts
from tests.support.classifiers import virtual_service

pytestmark = pytest.mark.slow

ROWS = case.table(4000)


def test_a_folder_of_parts_is_scored_in_order_and_only_escalated_rows_reach_the_reference(log: Path) -> None:
    bill = coe.score(write_parts(Path("reviews"), ROWS), "scored/", **OPTIONS)
    found = assert_scored(Path("scored"), ROWS)
    assert sorted(path.name for path in Path("scored").iterdir()) == ["_SUCCESS", "part-00000.parquet"]
    assert {len(call) for call in calls(log, "large")[-3:-1]} == {512}, "full batches"
    batches = [call for call in calls(log, "large") if len(call) > 1]  # single rows warm it up
    del batches[1 : 2 + TIMED_RUNS]  # the pilot sample is timed, and tested for batch effects
    asked = [row for call in batches for row in call]
    assert sorted(asked) == np.flatnonzero(found["tier"] == 2).tolist()
    assert 0.3 < len(asked) / len(ROWS) < 0.7
    b, c = (ROWS[name].to_numpy() for name in "bc")
    is_early = found["tier"] == 1
    by_large = 1 / (1 + np.exp(-4 * np.where(is_early, np.sign(b) * (b + c / 2), np.abs(b + c / 2))))
    by_small = 1 / (1 + np.exp(-4 * np.abs(b)))
    assert found["confidence"][~is_early] == pytest.approx(by_large[~is_early], abs=1e-5)
    bias = (found["confidence"] - by_large)[is_early].mean()
    assert abs(bias) < (by_small - by_large)[is_early].mean() / 2, "early answers are on the reference's scale"
    assert bill.job.answered == (len(ROWS) - len(asked), len(asked))
    assert "At most 2% of these rows differ from the answers of large, with 95% confidence" in " ".join(
        str(bill).split()
    )
    assert [path.name for path in Path(".coe/jobs/outputs").glob("*/*")] == ["lock"]


def test_the_estimate_comes_first_and_nothing_more_runs_without_confirmation(log: Path) -> None:
    seen = []
    with pytest.raises(coe.InvalidInput, match="was not confirmed"):
        coe.score(write_parts(Path("reviews"), ROWS), "scored/", **OPTIONS, confirm=seen.append)
    assert [each.model for each in seen[0].passes] == ["small", "large"]
    assert "for large alone" in " ".join(str(seen[0]).split())
    assert len({row for call in calls(log, "large") for row in call}) == 200
    assert not Path("scored").exists()
    bill = coe.score("reviews", "scored/", **OPTIONS)
    assert bill.job.answered[1] - 200 == pytest.approx(seen[0].passes[1].rows, rel=0.35)


@pytest.mark.usefixtures("log")
def test_the_report_and_the_statement_have_the_jobs_dollars(capsys: pytest.CaptureFixture[str]) -> None:
    case.write_project(Path(), "machines: {here: 3600}\n")
    assert run(["score", str(write_parts(Path("reviews"), ROWS)), "-o", "out.csv", *FLAGS, "--json"]) == 0
    job = json.loads(capsys.readouterr().out)
    by_tier = {(line["tier"], line["model"], line["node_type"]): line for line in job["lines"]}
    assert by_tier.keys() == {
        (None, "small", "here"),
        (None, "large", "here"),
        (1, "small", "here"),
        (2, "large", "here"),
    }
    assert by_tier[1, "small", "here"]["rows"] == len(ROWS) - 200
    assert job["usd"] >= 5e-4 * job["answered"][1], "a dollar a second, and the reference sleeps"
    assert run(["report", "--json"]) == 0
    assert json.loads(capsys.readouterr().out) == [job | {"planned": []}]
    assert run(["report"]) == 0
    assert "Scored 4,000 rows of reviews into out.csv" in capsys.readouterr().out
    assert run(["report", "--focus"]) == 0
    lines = csv.DictReader(capsys.readouterr().out.splitlines())
    assert sum(float(line["EffectiveCost"]) for line in lines) == pytest.approx(job["usd"])


@pytest.mark.usefixtures("log")
@pytest.mark.parametrize("form", ["csv", "jsonl", "feather", "hive", "uri"])
def test_every_format_gives_the_same_output(form: str, tmp_path: Path) -> None:
    place, output = f"reviews.{form}", "scored.parquet"
    if form == "csv":
        arrow_csv.write_csv(ROWS, place)
    elif form == "jsonl":
        Path(place).write_text("".join(json.dumps(row) + "\n" for row in ROWS.to_pylist()))
    elif form == "feather":
        with arrow.ipc.new_file(place, ROWS.schema) as writer:
            writer.write_table(ROWS)
    else:
        parquet.write_to_dataset(ROWS.append_column("day_id", [[1] * 1500 + [2] * 2500]), place, ["day_id"])
        Path(place, "_SUCCESS").touch()
    if form == "uri":
        place, output = (tmp_path / place).as_uri(), (tmp_path / output).as_uri()
    coe.score(place, output, **OPTIONS)
    found = assert_scored(Path("scored.parquet"), ROWS)
    assert form not in ("hive", "uri") or Counter(found["day_id"].tolist()) == {1: 1500, 2: 2500}


@pytest.mark.usefixtures("log")
def test_bad_rows_get_an_error_and_the_others_an_answer() -> None:
    rows = ROWS.to_pylist()
    for row in rows[5::100]:
        row["b"] = "twelve"
    rows[7]["b"], rows[8]["b"], rows[9]["b"], rows[9]["c"] = "", "1e99", 0, 666
    rows[10]["review_id"], rows[11]["review_id"] = "=cmd()", "-5"
    with open("reviews.csv", "w", newline="") as file:
        writer = csv.DictWriter(file, ROWS.column_names)
        writer.writeheader()
        writer.writerows(rows)
    bill = coe.score("reviews.csv", "scored.csv", **OPTIONS)
    found = list(csv.DictReader(Path("scored.csv").read_text().splitlines()))
    errors = {int(row["row"]): row["error"] for row in found if row["error"]}
    assert errors.keys() == {*range(5, 4000, 100), 7, 8, 9} == {n for n, row in enumerate(found) if not row["answer"]}
    assert errors[105].endswith("reviews.csv:107: b: must be a number, got 'twelve'")
    assert "must be a finite number" in errors[8]
    assert errors[9] == "large failed: ValueError: unlucky row"
    assert bill.job.errors == len(errors)
    assert [row["review_id"] for row in found[10:12]] == ["'=cmd()", "-5"]


def test_a_job_in_which_most_rows_fail_stops_in_its_pilot_sample(log: Path) -> None:
    unlucky = ROWS.set_column(3, "c", [np.where(np.arange(len(ROWS)) % 4, 666.0, 0.0)])
    with pytest.raises(coe.InvalidInput, match=r"of 200 random rows fail.*unlucky row"):
        coe.score(write_parts(Path("reviews"), unlucky), "scored/", **OPTIONS)
    assert len({row for call in calls(log, "large") for row in call}) == 200


def test_a_finished_job_is_not_run_again_and_no_other_replaces_its_output_by_default(log: Path) -> None:
    first = coe.score(write_parts(Path("reviews"), ROWS), "scored/", **OPTIONS)
    before = log.read_text()
    assert coe.score("reviews", "scored/", **OPTIONS).job == first.job
    assert log.read_text() == before
    laxer = OPTIONS | {"differs": "5% from large"}
    with pytest.raises(coe.InvalidInput, match="add --overwrite"):
        coe.score("reviews", "scored/", **laxer)
    assert coe.score("reviews", "scored/", **laxer, overwrite=True).job.answered[0] > first.job.answered[0]
    with pytest.raises(coe.InvalidInput, match="add --overwrite"):
        coe.score("reviews", "scored/", **OPTIONS)
    with pytest.raises(coe.InvalidInput, match="add --overwrite"):
        coe.score("reviews", "scored/", **laxer, ids=["review_id", "a"], columns=["a", "b", "c"])


def interrupted(table: str | Path) -> None:
    def progress(step: str, _done: int, _total: int) -> None:
        if step.startswith("scoring with large"):
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        coe.score(table, "scored/", **OPTIONS, progress=progress)
    assert not Path("scored").exists()


def test_results_of_a_model_that_has_changed_behind_the_same_code_are_not_mixed_in(log: Path) -> None:
    interrupted(write_parts(Path("reviews"), ROWS))
    log.with_name("calls.log.flipped").touch()
    coe.score("reviews", "scored/", **OPTIONS)
    assert (parquet.read_table("scored")["answer"].to_numpy() != case.reference_answers(ROWS)).mean() >= 0.98


@pytest.mark.usefixtures("log")
def test_results_for_another_table_at_the_same_place_are_not_mixed_in() -> None:
    interrupted(write_parts(Path("reviews"), ROWS))
    shutil.rmtree("reviews")
    other = ROWS.set_column(2, "b", [-ROWS["b"].to_numpy()])
    coe.score(write_parts(Path("reviews"), other), "scored/", **OPTIONS)
    assert_scored(Path("scored"), other)


@pytest.mark.usefixtures("log")
def test_a_table_that_changes_during_the_job_stops_it() -> None:
    def confirm(_estimate: object) -> bool:
        parquet.write_table(ROWS.slice(0, 5), "reviews/part-1.parquet")
        return True

    with pytest.raises(coe.InvalidInput, match="part-1.parquet: changed while it was being scored"):
        coe.score(write_parts(Path("reviews"), ROWS), "scored/", **OPTIONS, confirm=confirm)


@pytest.mark.usefixtures("log")
def test_two_processes_do_not_score_one_table() -> None:
    def confirm(_estimate: object) -> bool:
        return bool(coe.score("reviews", "other/", **OPTIONS))

    with pytest.raises(coe.Unavailable, match="is being scored by another process"):
        coe.score(write_parts(Path("reviews"), ROWS), "scored/", **OPTIONS, confirm=confirm)


def test_drawing_a_sample_keeps_no_block_in_memory(tmp_path: Path) -> None:
    source = TableSource(write_parts(tmp_path / "reviews", case.table(100_000), parts=50))
    before, held, blocks = arrow.total_allocated_bytes(), [], source.blocks

    def watched(columns):
        for block in blocks(columns):
            held.append(arrow.total_allocated_bytes() - before)
            yield block

    source.blocks = watched
    assert len(source.sample(np.arange(0, 100_000, 2000))) == 50
    assert max(held) < 3 * held[1]


def test_a_small_table_goes_to_the_reference_alone(log: Path) -> None:
    bill = coe.score(write_parts(Path("reviews"), ROWS.slice(0, 3)), "scored/", **OPTIONS)
    assert parquet.read_table("scored")["answer"].to_pylist() == case.reference_answers(ROWS)[:3].tolist()
    assert (calls(log, "small"), bill.job.answered, bill.job.certificate) == ([], (3,), None)


@pytest.mark.usefixtures("log")
def test_a_deadline_allows_for_the_start_up_times_of_the_service() -> None:
    timings = "timings: {small: {core: {1: 1 ms}}, large: {core: {1: 9 s}, L4: {1: 1 ms}}}\n"
    write_parts(Path("reviews"), ROWS)

    def gpu_pass_s(service: str) -> float:
        case.write_project(Path(), f"machines: [gcp/e2-standard-2, gcp/g2-standard-4]\n{timings}{service}")
        estimate = coe.score("reviews", "scored/", **OPTIONS, deadline="6h", dry_run=True).estimate
        return estimate.passes[-1].seconds

    by_default_s = gpu_pass_s("")
    stated_s = gpu_pass_s("service: {scaling: {gpu_node_start_s: 100}}\n")

    assert by_default_s - stated_s == pytest.approx(600 - 100, abs=5)


def gpu_estimate(deadline: str, small: str = "T4") -> Any:
    """Return the estimate for a certified cascade on GPU nodes, whose work takes seconds."""
    scores = np.random.default_rng(0).normal(size=(600, 1)).repeat(2, axis=1)
    virtual_service.write_project(Path(), scores, "accuracy: within 5% of large", "")

    settings = yaml.safe_load(Path("coe.yaml").read_text()) | {
        "machines": ["aws/g4dn.xlarge"],
        "cascade": [{"ask": "small", "answer_if": "confidence >= 0.9"}, "large"],
        "timings": {"small": {small: {1: "1 ms"}}, "large": {"core": {1: "9 s"}, "T4": {1: "5 ms"}}},
    }
    Path("coe.yaml").write_text(yaml.safe_dump(settings))

    header, *rows = Path("rows.csv").read_text().splitlines()
    Path("table.csv").write_text("\n".join([header, *rows * 20]))
    return coe.score("table.csv", "scored/", certified=True, deadline=deadline, dry_run=True).estimate


@pytest.mark.usefixtures("log")
def test_a_node_starts_once_and_a_late_start_is_only_a_warning() -> None:
    in_time, late = gpu_estimate("20min"), gpu_estimate("8min")

    assert [planned.seconds > 600 for planned in in_time.passes] == [True, False]
    assert in_time.usd == pytest.approx(0.526 * sum(planned.seconds for planned in in_time.passes) / 3600)
    assert late.usd == pytest.approx(in_time.usd, rel=0.05), "the start is still billed"
    assert "may miss" not in in_time.text

    (proposed,) = re.findall(r"may miss its deadline.* --deadline (\d+min)", " ".join(late.text.split()))
    assert "may miss" not in gpu_estimate(proposed).text


@pytest.mark.usefixtures("log")
def test_a_cpu_model_is_scored_on_the_vcpus_of_a_gpu_node_at_its_full_price() -> None:
    small, _ = gpu_estimate("1h", small="core").passes

    assert (small.model, small.node_type) == ("small", "g4dn.xlarge")
    assert small.usd == pytest.approx(0.526 * small.seconds / 3600)


@pytest.mark.usefixtures("log")
def test_a_deadline_is_planned_on_the_cheapest_nodes_without_a_cluster() -> None:
    timings = (
        "timings: {small: {core: {1: 1 ms, 64: 64 ms}}, large: {core: {1: 30 s, 64: 1920 s}, L4: {1: 1 s, 64: 64 s}}}\n"
    )
    case.write_project(Path(), f"machines: [gcp/e2-standard-2, gcp/g2-standard-4, gcp/g2-standard-4-spot]\n{timings}")
    write_parts(Path("reviews"), ROWS)
    slow, fast = (
        coe.score("reviews", "scored/", **OPTIONS, deadline=t, dry_run=True).estimate for t in ("6h", "30min")
    )
    assert [(p.node_type, p.nodes) for p in slow.passes] == [("e2-standard-2", 1), ("g2-standard-4-spot", 1)]
    assert fast.passes[1].nodes > 2
    assert fast.usd > slow.usd
    with pytest.raises(coe.Infeasible, match=r"--deadline (\d+)min") as refusal:
        coe.score("reviews", "scored/", **OPTIONS, deadline="1s", dry_run=True)
    assert coe.score(
        "reviews", "scored/", **OPTIONS, deadline=refusal.value.nearest[0].split()[1], dry_run=True
    ).estimate


@pytest.mark.usefixtures("log")
@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["-o", "out/"], "certify the table itself with --differs '2% from large'"),
        (["-o", "out/", "--differs", "2%"], "write --differs '2% from large'"),
        (["-o", "out/", "--differs", "2% from large", "--certified"], "cannot be combined"),
        (["-o", "out/", "--differs", "lots"], "must be a percentage"),
        (["-o", "out/", *FLAGS, "--deadline", "soon"], "must be a duration"),
        (["-o", "out/", *FLAGS, "--id", "key"], "it has review_id, a, b, c"),
        (["-o", "other/../reviews/out", *FLAGS], "must be outside the table"),
        (["-o", "out.json", *FLAGS], "end a file's name with .parquet or .csv"),
        (["-o", ".", *FLAGS], "holds other files"),
    ],
)
def test_invalid_input_is_rejected_with_a_remedy(
    words: list[str], message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["score", str(write_parts(Path("reviews"), ROWS)), *words]) == 2
    assert message in capsys.readouterr().err


@pytest.mark.usefixtures("log")
def test_one_model_gets_students_and_its_rare_missing_values(monkeypatch: pytest.MonkeyPatch) -> None:
    import pandas
    from sklearn.compose import make_column_transformer
    from sklearn.ensemble import RandomForestClassifier
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import OneHotEncoder
    from skops import io

    rng = np.random.default_rng(0)
    frame = pandas.DataFrame({"size": rng.normal(size=22_000), "color": rng.choice(["red", "blue"], 22_000)})
    frame["count"] = pandas.array(rng.integers(0, 9, 22_000), dtype="Int64")
    frame.loc[[100, 5000], "count"] = None
    labels = np.where(frame["size"] + (frame["color"] == "red") > 0.5, "yes", "no")
    plain = frame.astype({"count": float})
    columns = make_column_transformer((OneHotEncoder(), ["color"]), ("passthrough", ["size", "count"]))
    model = make_pipeline(columns, RandomForestClassifier(600, random_state=0)).fit(plain[:2000], labels[:2000])
    io.dump(model, "model.skops")
    Path("coe.yaml").write_text("models: {large: model.skops}\nstudents: [first-trees]\n")
    frame[2000:].assign(note="unread").to_parquet("table.parquet", index=False)
    assert coe.score("table.parquet", "quick.parquet", differs=0.01).job.cascade.members == ("large",)
    monkeypatch.setattr("coe.scoring.jobs.reuse.MIN_REFERENCE_TIME_S", 0.0)
    bill = coe.score("table.parquet", "scored.parquet", differs=0.01)
    assert bill.job.cascade.members == ("student-first-trees", "large")
    assert bill.job.errors == 0
    assert (parquet.read_table("scored.parquet")["answer"].to_numpy() != model.predict(plain[2000:])).mean() <= 0.01
    assert not Path("coe-students").exists()


@pytest.mark.usefixtures("log")
def test_a_folder_of_images_is_scored_by_file() -> None:
    from PIL import Image

    Path("photos/more").mkdir(parents=True)
    for name, gray in (("a.png", 10), ("b.png", 200), ("more/c.png", 250)):
        Image.new("RGB", (4, 4), (gray,) * 3).save(f"photos/{name}")
    Path("photos/broken.png").write_bytes(b"no image")
    Path("gray.py").write_text("import numpy as np\ndef large(x): return np.eye(2)[(x.mean((1, 2, 3)) > 0.5) * 1]\n")
    Path("coe.yaml").write_text("models: {large: 'gray:large'}\n")
    coe.score("photos", "scored.parquet", differs=0.02, classes=("dark", "light"))
    found = parquet.read_table("scored.parquet").to_pydict()
    assert dict(zip(found["file"], found["answer"], strict=True)) == {
        "a.png": "dark",
        "b.png": "light",
        "broken.png": None,
        "more/c.png": "light",
    }
    Image.new("RGB", (4, 4), (255,) * 3).save("photos/a.png")
    coe.score("photos", "scored.parquet", differs=0.02, classes=("dark", "light"), overwrite=True)
    assert parquet.read_table("scored.parquet")["answer"][0].as_py() == "light"


@pytest.mark.parametrize("dispatch", ["parallel", "staged"])
def test_the_projects_cascade_answers_as_on_its_predictions(
    starter: Path, tmp_path: Path, dispatch: str, monkeypatch
) -> None:
    folder = shutil.copytree(starter, tmp_path / "project")
    project = coe.open(folder)
    plan, table = project.plan(), project.predictions()
    tiers = coe.Tier(members=("first", "second", "third"), quorum=3, dispatch=dispatch), coe.Tier(members=("large",))
    cascade = coe.Cascade(tiers=tiers)
    monkeypatch.setattr(coe.Project.__base__, "plan", lambda _: plan.model_copy(update={"cascade": cascade}))
    bill = coe.score(folder / "points.csv", tmp_path / "scored.parquet", folder)
    found, routing = parquet.read_table(tmp_path / "scored.parquet"), coe.route(cascade, table)
    assert found["answer"].to_pylist() == [table.classes[answer] for answer in routing.answer]
    assert found["tier"].to_pylist() == (routing.tier + 1).tolist()
    third = next(line.rows for line in bill.lines if line.model == "third" and line.tier)
    assert third == pytest.approx(routing.asked[:, 2].sum() * 2800 / 3000, abs=20)


@pytest.mark.usefixtures("log")
def test_a_model_that_fails_on_the_columns_asks_for_its_classes_and_names_the_columns(capsys):
    parquet.write_table(arrow.table({"color": ["red", "blue"] * 10, "size": range(20)}), "table.parquet")

    assert run(["score", "table.parquet", "-o", "scored.parquet", "--differs", "2% from large"]) == 2

    error = " ".join(capsys.readouterr().err.split())
    assert "--classes first,second" in error
    assert "color (str), size (int64)" in error


@pytest.mark.usefixtures("log")
def test_a_student_learns_from_synthetic_rows_that_the_reference_labels(monkeypatch):
    monkeypatch.setattr("coe.scoring.jobs.reuse.MIN_REFERENCE_TIME_S", 0.0)
    monkeypatch.setattr("coe.scoring.jobs.reuse.SYNTHETIC_ROWS", 0)
    monkeypatch.setattr("coe.members.students.mlp.SYNTHETIC_ROWS", 777)
    Path("coe.yaml").write_text("models: {large: 'scoring_models:large'}\nstudents: [mlp]\n")
    parquet.write_table(ROWS, "table.parquet")

    bill = coe.score("table.parquet", "scored.parquet", **OPTIONS)

    n_labeled = sum(map(len, calls(Path("calls.log"), "large")))
    assert n_labeled >= bill.job.answered[-1] + 777
    assert bill.job.cascade.members == ("student-mlp", "large")
    answers = parquet.read_table("scored.parquet")["answer"].to_numpy()
    assert (answers != case.reference_answers(ROWS)).mean() <= 0.02
