"""A project of one model and rows without labels: the guarantee `differs`, its students, and what users are told."""

import json
import re
import shutil
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import skops.io
import yaml
from sklearn.ensemble import RandomForestClassifier

import coe
from coe.cascade.evaluate import route
from coe.cli.main import run
from coe.deploy.services.deployable import deployable
from coe.deploy.up.serve_config import project_serve_config, write_cluster_files
from coe.errors import InvalidInput
from coe.io.data.dataset import content_hashes
from coe.ledger.report.summarise import summarise
from coe.ledger.report.views.html import render_html
from coe.ledger.report.views.text import render_text
from coe.members.students import mlp, training
from coe.placement.simulator.arrivals import poisson, stream
from coe.placement.simulator.simulation import Simulator
from tests.estimator.fixed_timings import fix_timings
from tests.gateway.provider_case import Provider, running

pytestmark = pytest.mark.slow

FILE = """\
models: {large: large.skops}
data: week.csv
machines: [aws/c7i.large]
promise: {differs: at most 2%, each_class: null, p99: 500 ms, load: 400/s}
timings:
  large: {core: {1: 20 ms, 64: 1200 ms}}
  student-first-trees: {core: {1: 2 ms, 64: 120 ms}}
  student-trees: {core: {1: 1 ms, 64: 20 ms}}
  student-mlp: {core: {1: 0.5 ms, 64: 2 ms}}
"""


def machines(rows, seed):
    """Readings, and an alarm for about one in twelve."""
    frame = pd.DataFrame(np.random.default_rng(seed).normal(size=(rows, 3)).round(4), columns=["heat", "speed", "age"])
    return frame, np.where(frame.heat + frame.speed > 2, "alarm", "fine")


@pytest.fixture(scope="module")
def checked(tmp_path_factory):
    folder = tmp_path_factory.mktemp("plant")
    skops.io.dump(RandomForestClassifier(40, random_state=0).fit(*machines(1500, 0)), folder / "large.skops")
    machines(2000, 1)[0].to_csv(folder / "week.csv", index=False)
    (folder / "coe.yaml").write_text(FILE)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(mlp, "SYNTHETIC_ROWS", 2000)
        coe.open(folder).check()
    return folder


@pytest.fixture
def folder(checked, tmp_path):
    return Path(shutil.copytree(checked, tmp_path / "plant"))


def changed(folder, old, new):
    (folder / "coe.yaml").write_text((folder / "coe.yaml").read_text().replace(old, new))
    return coe.open(folder)


def test_the_certified_cascade_keeps_its_guarantee_on_new_rows(folder):
    project = coe.open(folder)
    plan = project.plan()
    assert plan.cascade.certificate.claim == "disagreement"
    assert plan.stats.calls.get("large", 0) < 0.3
    fresh = machines(4000, 2)[0]
    theirs = skops.io.load(folder / "large.skops", trusted=["sklearn.tree._tree.Tree"]).predict(fresh)
    fresh.assign(label=theirs).to_csv(folder / "fresh.csv", index=False)
    table = coe.predict(project.pool, folder, coe.read_data(folder / "fresh.csv"))
    assert (route(plan.cascade, table).answer != table.labels).mean() <= 0.02


def test_students_never_train_on_rows_that_certify(folder, monkeypatch):
    training_sets = []
    monkeypatch.setattr(
        training.FirstTrees, "train", lambda _, training_set, __: training_sets.append(training_set) or 1 / 0
    )
    shutil.rmtree(folder / "coe-students/first-trees")
    project = coe.open(folder)
    assert "student-first-trees" not in [member.name for member in project.pool.members]
    assert (
        "student-first-trees was not trained (ZeroDivisionError): division by zero" in project.stages.students.notes()
    )
    assert "A student is missing, so a cheaper plan may exist" in project.check().summary_text()
    held_out = project.data.x[project.predictions().splits == "certification"]
    assert 1100 < len(training_sets[0].x) == 2000 - len(held_out)
    assert not set(content_hashes(training_sets[0].x)) & set(content_hashes(held_out))


def test_a_rerun_trains_and_predicts_nothing_even_without_the_cache(folder):
    steps = []
    coe.open(folder, lambda step, *_: steps.append(step)).check()
    assert not [step for step in steps if step.startswith(("training", "running"))]
    shutil.rmtree(folder / ".coe")
    assert len(coe.open(folder, lambda step, *_: steps.append(step)).pool.members) == 4
    assert "running large" in steps
    assert not [step for step in steps if step.startswith("train")]
    record = json.loads((folder / "coe-students/mlp/student.json").read_text())
    assert (record["recipe"], record["seed"], record["reference"]) == ("mlp", 0, "large")


def test_all_output_says_differs_and_claims_no_accuracy(folder, capsys, monkeypatch):
    monkeypatch.setenv("COE_AGREE", "1")
    for command in ("check", "plan", "plan --details", "plan --what-if load=800/s", "simulate --seconds 2"):
        name, *options = command.split()
        assert run([name, str(folder), *options]) == 0
    project = coe.open(folder)
    plan, table = project.plan(), project.predictions()
    trial = Simulator(plan, project.profiles(), table.split("certification"))
    records = trial.run(poisson(stream(0, "a"), 400, 1), with_records=True).records
    report = summarise(plan, records, table=table)
    page = re.sub(r"<style.*?</style>|<[^>]*>", " ", render_html(report), flags=re.DOTALL)
    said = "\n".join([capsys.readouterr().out, str(project.front()), str(plan.cascade), render_text(report), page])
    assert re.search(
        r"differs +\d\.\d% from large +measured on held-out rows\nCertified: at most 2% of queries differ", said
    )
    assert re.match(r"Differs from large on \d\.\d% of the held-out rows\. Certified: ", project.check().accuracy())
    assert re.search(r"Agreement with large, by the class that it predicts: .*'alarm' \d+\.\d% of \d+", said)
    assert not re.findall(r".*(?:[Aa]ccura|\bright\b).*", said)
    facts = project.check().as_dict()
    assert (facts["accuracy"], facts["differs"] <= 0.02) == (None, True)


def test_true_accuracy_is_shown_if_some_rows_have_labels(folder):
    rows, truth = machines(2000, 1)
    wrong = np.where(truth == "alarm", "fine", "alarm")
    rows.assign(label=np.where(np.arange(2000) % 2, wrong, "")).to_csv(folder / "week.csv", index=False)
    check = coe.open(folder).check()
    assert 350 < check.on_labels.rows < 450
    assert check.on_labels.reference_accuracy < 0.05, "the labels are the opposite of the truth"
    assert f"Accuracy on the {check.on_labels.rows} labeled held-out rows" in str(check)
    assert check.as_dict()["differs"] <= 0.02, "labels have no part in the certificate"


def test_labels_show_a_reference_whose_classes_are_in_another_order(tmp_path):
    rows, truth = machines(400, 1)
    rows.assign(label=np.where(np.arange(400) % 2, truth, "")).to_csv(tmp_path / "week.csv", index=False)
    (tmp_path / "plant.py").write_text(
        "import numpy as np\ndef large(x):\n    return np.eye(2)[1 * (x[:, 0] + x[:, 1] > 2)]\n"
    )
    (tmp_path / "coe.yaml").write_text(FILE.replace("large.skops", "'plant:large'"))
    with pytest.raises(InvalidInput, match="identifies its classes by position, and its order is not alarm, fine"):
        coe.open(tmp_path).check()


def test_each_class_holds_for_the_references_answers(folder):
    loose = coe.open(folder).plan()
    strict = changed(folder, "each_class: null", "each_class: {alarm: within 12 points}").plan()
    (alarm,) = strict.cascade.certificate.classes
    assert alarm.upper_bound <= 0.12
    assert strict.stats.calls["large"] > loose.stats.calls.get("large", 0)


def test_audits_are_on_by_default_and_can_be_turned_off(folder):
    def audits(project):
        return project_serve_config(deployable(project), project.plan(), "local", None)["applications"][0]["args"].get(
            "audits"
        )

    project = changed(folder, "timings:", "cascade: [student-mlp, large]\ntimings:")
    assert 0 < audits(project)["usd_per_hour"] < 0.1 * project.plan().cost.usd_per_hour_allocation
    assert "Audits: large rechecks" in project.check().details()
    assert audits(changed(folder, "timings:", "service: {audits: null}\ntimings:")) is None


def test_a_student_alone_is_audited_unless_that_is_turned_off(folder):
    changed(folder, "at most 2%", "at most 4%")
    alone = changed(folder, "timings:", "cascade: [student-mlp]\ntimings:").check()
    assert alone.plan.cascade.unmonitored.members == ("student-mlp",)
    assert "Audits: large rechecks" in alone.details()

    unaudited = changed(folder, "timings:", "service: {audits: null}\ntimings:").check()
    assert unaudited.plan.cascade.members == ("student-mlp",)
    assert unaudited.plan.nodes == alone.plan.nodes
    assert "audits: null" in unaudited.monitoring.partition("To detect drift, remove")[2]


def test_only_the_students_of_the_plan_are_uploaded_and_its_keys_can_be_written(folder, tmp_path):
    from coe.project.keys.placement_key import plan_as_yaml

    plan = (project := coe.open(folder)).plan()
    write_cluster_files(project, tmp_path / "cluster")
    sent = {f"student-{path.name}" for path in (tmp_path / "cluster/project/coe-students").iterdir()}
    assert sent == set(plan.cascade.members) - {"large"}
    assert changed(folder, "timings:", f"{plan_as_yaml(plan)}timings:").plan().cascade.tiers == plan.cascade.tiers


def test_one_model_is_enough_at_a_low_load(folder):
    assert "A cascade was also certified, but is not cheaper" in str(changed(folder, "400/s", "1/s").check())


def test_several_models_need_no_labels_either(folder):
    shutil.copy(folder / "coe-students/mlp/model.skops", folder / "small.skops")
    machines(1500, 3)[0].to_csv(folder / "week.csv", index=False)
    file = yaml.safe_load(FILE) | {"models": {"small": "small.skops", "large": "large.skops"}}
    file["timings"] = {"large": file["timings"]["large"], "small": file["timings"]["student-mlp"]}
    (folder / "coe.yaml").write_text(yaml.safe_dump(file))
    with pytest.raises(InvalidInput, match="must name the reference model.*`differs: at most 2% from "):
        coe.open(folder).check()
    plan = changed(folder, "at most 2%", "at most 2% from large").plan()
    assert (plan.cascade.members[0], plan.cascade.certificate.claim) == ("small", "disagreement")


def test_a_project_with_labels_opts_in(folder):
    rows, truth = machines(2000, 1)
    rows.assign(label=truth).to_csv(folder / "week.csv", index=False)
    changed(folder, "promise: {differs: at most", "students: [first-trees]\npromise: {accuracy: within")
    (folder / "coe.yaml").write_text(re.sub(r"  student-(trees|mlp).*\n", "", (folder / "coe.yaml").read_text()))
    check = coe.open(folder).check()
    assert check.plan.cascade.members[0] == "student-first-trees"
    assert check.plan.cascade.certificate.claim == "excess"


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("differs: at most 2%", "accuracy: within 2% of large", "no label column; .*write `differs: at most 2%`"),
        ("differs:", "accuracy: within 2% of large, differs:", "has both accuracy and differs"),
        ("at most 2%", "at most 2% from lage", "no model is named 'lage'; did you mean 'large'"),
        (
            "data:",
            "students: [ngrams]\ndata:",
            "is not a recipe that applies to large.*choose from: first-trees, trees, mlp",
        ),
        ("data:", "mistakes: {alarm: {fine: 1 USD}}\ndata:", "mistakes need labels"),
        ("week.csv", "{file: week.csv, classes: [yes, no]}", 'in quotes: \\["no", "yes"\\]'),
    ],
)
def test_invalid_input_is_rejected_with_a_remedy(folder, old, new, message):
    (folder / "coe.yaml").write_text(FILE.partition("timings")[0])
    with pytest.raises(InvalidInput, match=message):
        changed(folder, old, new).check()


def test_a_hosted_reference_is_quoted_first_and_never_paid_twice(tmp_path):
    def answer(messages):
        return {"role": "assistant", "content": "billing" if "invoice" in messages[-1]["content"] else "technical"}

    def write(count):
        texts = (f"My {'invoice' if n % 3 else 'router'} number {n} is broken" for n in range(count))
        (tmp_path / "log.csv").write_text("\n".join(["text", *texts]))

    provider, quotes = Provider(answers={"gpt-4o": answer}), []
    with running(provider) as url:
        model = f"models:\n  large: {{openai: gpt-4o, at: {url}/v1, max_tokens: 5}}\nstudents: [ngrams]\n"
        rest = "machines: [aws/c7i.large]\npromise: {differs: at most 5%, p99: 5 s, load: 5/s}\n"
        write(300)
        (tmp_path / "coe.yaml").write_text(f"{model}data: log.csv\n{rest}")
        with pytest.raises(InvalidInput, match=r"must list the classes.*classes: \[first, second\]"):
            coe.open(tmp_path).check()
        (tmp_path / "coe.yaml").write_text(f"{model}data: {{file: log.csv, classes: [billing, technical]}}\n{rest}")
        with pytest.raises(InvalidInput, match="would send real requests"):
            coe.open(tmp_path).check()
        assert not provider.seen
        assert (
            coe.open(tmp_path, go_on=lambda quote: not quotes.append(quote)).predictions().members[0]
            == "student-ngrams"
        )
        write(350)
        coe.open(tmp_path, go_on=lambda quote: not quotes.append(quote)).predictions()
        assert len(provider.seen) == 350
        assert [quote.split(" requests")[0].split()[-1] for quote in quotes] == ["300", "50"]
        plan = coe.open(tmp_path, go_on=lambda _: True).plan()
    assert plan.stats.reach[-1] < 0.2 or plan.cascade.members == ("student-ngrams",)


def test_the_estimator_takes_one_fitted_model_and_no_labels(checked, tmp_path, monkeypatch):
    monkeypatch.setattr(mlp, "SYNTHETIC_ROWS", 2000)
    fix_timings(monkeypatch, slow=RandomForestClassifier)
    model, fresh = skops.io.load(checked / "large.skops", trusted=["sklearn.tree._tree.Tree"]), machines(4000, 2)[0]
    cascade = coe.CascadeClassifier(model, max_loss=0.02, random_state=0).fit(machines(2000, 1)[0])
    assert cascade.certificate_.claim == "disagreement"
    assert cascade.cost_ < cascade.reference_cost_
    assert (cascade.predict(fresh) != model.predict(fresh)).mean() <= 0.02
    saved = coe.open(cascade.save(tmp_path))
    assert (saved.file.is_label_free, saved.true_labels().max()) == (True, -1)
    with pytest.warns(UserWarning, match="too few to certify"):
        assert coe.CascadeClassifier(model).fit(fresh[:100]).certificate_ is None
    with pytest.raises(ValueError, match="requires y"):
        coe.CascadeClassifier([RandomForestClassifier()]).fit(fresh)
