"""Projects from objects in memory: `Project.create` and `predict`, and what a notebook needs of them."""

import subprocess
import sys

import numpy as np
import pandas as pd
import pytest
from PIL import Image
from sklearn.linear_model import LogisticRegression

import coe
from coe.members import code_pickles
from coe.project import consent

pytestmark = pytest.mark.slow

X = np.random.default_rng(0).normal(size=(1500, 4)).astype(np.float32)
Y = (X[:, 0] > 0).astype(int)
PROMISE = {"accuracy": "within 2% of large", "p99": "1 s", "load": "500/s"}
TIMINGS = {"small": {"core": {1: "0.1 ms", 8: "0.2 ms"}}, "large": {"core": {1: "10 ms", 8: "80 ms"}}}
SCRIPT = """
import numpy as np, torch, coe
from helpers import Scale

class Net(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.scale = Scale()

    def forward(self, x):
        return self.scale(x[:, :2])

x = np.random.default_rng(0).normal(size=(300, 4))
coe.Project.create(
    "shop", models={"large": Net()}, data=(x, x[:, :2].argmin(axis=1)), preprocess=lambda batch: -batch,
    machines=["aws/c7i.large"], promise={"p99": "1 s", "load": "5/s"}, timings={"large": {"core": {1: "1 ms"}}},
)
"""


def small(x):
    return 1 / (1 + np.exp(-3 * (x[:, 0] + 0.3 * x[:, 1])))


def large(x):
    return 1 / (1 + np.exp(-9 * x[:, 0]))


def create(folder, models=None, data=(X, Y), **keys):
    models = models or {"small": small, "large": large}
    defaults = {"machines": ["aws/c7i.large"], "promise": PROMISE, "timings": {name: TIMINGS[name] for name in models}}
    return coe.Project.create(folder / "shop", models=models, data=data, **(defaults | keys))


def accuracy(project):
    table = project.predictions()
    return (table.outputs(["large"]).answers[:, 0] == table.labels).mean()


@pytest.fixture
def torch():
    return pytest.importorskip("torch", reason="needs torch")


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    return create(tmp_path_factory.mktemp("created"), classes=["no", "maybe"])


def test_predict_gives_the_certified_answers_and_calls_the_large_model_only_for_escalations(shop, monkeypatch):
    from coe.members.checked import Checked

    routing = coe.route(shop.plan().cascade, shop.predictions())
    rows = {"small": 0, "large": 0}
    ask = Checked.ask

    def count(runner, batch):
        rows[runner.name] += len(batch)
        return ask(runner, batch)

    monkeypatch.setattr(Checked, "ask", count)
    assert shop.predict(shop.data.x).tolist() == [("no", "maybe")[answer] for answer in routing.answer]
    assert rows == {"small": len(X), "large": (routing.tier == 1).sum()}
    assert 0 < rows["large"] < len(X) / 2


def test_predict_validates_items_like_the_service(shop):
    assert shop.predict([]).tolist() == []
    with pytest.raises(coe.InvalidInput, match=r"items\[0\].input: must have shape \(4,\)"):
        shop.predict(X[0])


def test_predict_does_not_import_ray(shop):
    shop.check()
    code = f"import sys, coe; print(*coe.open({str(shop.folder)!r}).predict([[2, 0, 0, 0]]), 'ray' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", code], text=True).split() == ["maybe", "False"]


def test_results_are_short_in_a_notebook_and_become_frames(shop):
    check = shop.check()
    for result in (check, check.plan, shop.front(), shop.profiles(), shop.prices, shop.predictions(), shop.data):
        assert len(repr(result)) < 2500, type(result)

    assert "data:image/svg+xml" in check._repr_html_()
    assert check.plan.to_frame()[["tier", "models"]].values.tolist() == [[1, "small"], [2, "large"]]
    assert shop.front().to_frame()["usd_per_1k"].is_monotonic_increasing


def test_an_open_project_sees_edits_which_create_then_does_not_overwrite(tmp_path):
    project = create(tmp_path)
    assert project.plan().workload.rate_per_s == 500

    fixed, reloading = coe.open(project.folder), coe.open(project.folder, reload=True)

    path = project.folder / "coe.yaml"
    path.write_text(path.read_text().replace("500/s", "100/s"))
    assert (fixed.workload().rate_per_s, reloading.workload().rate_per_s) == (500, 100)
    assert project.plan().workload.rate_per_s == 100

    with pytest.raises(coe.InvalidInput, match="overwrite=True"):
        create(tmp_path)
    create(tmp_path, overwrite=True)
    assert project.plan().workload.rate_per_s == 500

    path.write_text("models: [")
    with pytest.raises(coe.InvalidInput):
        project.plan()
    assert project.down() is False


def test_running_the_cell_again_spends_no_error_budget(tmp_path):
    first = create(tmp_path).plan().cascade.certificate
    assert create(tmp_path).plan().cascade.certificate == first


def test_a_model_that_differs_after_reloading_leaves_the_project_unchanged(tmp_path):
    project = create(tmp_path)
    before = {path: path.read_bytes() for path in project.folder.rglob("*") if path.is_file()}

    with pytest.raises(coe.InvalidInput, match="'large': must answer alike after it is reloaded"):
        create(tmp_path, {"large": lambda x: np.random.default_rng().random(len(x))})
    assert {path: path.read_bytes() for path in project.folder.rglob("*") if path.is_file()} == before


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"data": "rows.csv"}, "read a file with pandas"),
        ({"data": (X, Y[:5])}, "1,500 inputs and 5 labels"),
        ({"data": []}, "has no rows"),
        ({"data": [(X, Y), (X[:, :2], Y)]}, "inputs of one shape"),
        ({"data": [{"text": ["a"] * len(X), "ids": X, "labels": Y}]}, "build the tensors in `preprocess`"),
        ({"models": {"large": LogisticRegression()}}, "fit it first"),
        ({"models": {"large": lambda x: x["age"]}}, "'large': fails on the data, got IndexError"),
        ({"preprocess": abs}, "only to torch modules"),
        ({"placment": {}}, "^coe.yaml.*placement"),
    ],
)
def test_a_mistake_is_named(tmp_path, arguments, message):
    with pytest.raises(coe.InvalidInput, match=message):
        create(tmp_path, **arguments)


def test_a_changed_pickle_needs_new_consent(tmp_path):
    project = create(tmp_path)

    def needs_consent():
        return bool(consent.new_actions(project.folder, lambda: consent.of_members(project.folder, project.file)))

    assert not needs_consent()
    (project.folder / "saved-models/large.pkl").write_bytes(code_pickles.dumps(small))
    assert needs_consent()


def test_a_function_without_source_code_is_refused(tmp_path):
    with pytest.raises(coe.InvalidInput, match="'small'.* <lambda> has no source code.*'mymodels:predict'"):
        create(tmp_path, {"small": eval("lambda x: 1.0 * (x[:, 0] > 0)"), "large": large})


@pytest.mark.parametrize("library", ["pandas", "polars"])
def test_an_estimator_gets_its_columns_by_name(tmp_path, library):
    frames = pytest.importorskip(library)
    columns = dict(zip("abcd", X.T, strict=True))
    model = LogisticRegression().fit(pd.DataFrame(columns), Y)

    project = create(tmp_path, {"large": model}, (frames.DataFrame(columns), Y), classes=["no", "maybe"])
    answers = project.predict(frames.DataFrame(dict(reversed(columns.items()))))
    assert answers.tolist() == [("no", "maybe")[label] for label in model.predict(pd.DataFrame(columns))]


def test_rows_without_labels_and_with_groups(tmp_path):
    promise = {"differs": "at most 10% from large", "p99": "1 s", "load": "500/s"}
    project = create(tmp_path, data=X, promise=promise, groups=np.arange(len(X)) // 3)
    assert project.data.found.groups == 500
    assert project.plan().cascade.members[0] == "small"


@pytest.mark.usefixtures("torch")
def test_the_code_of_a_script_and_its_modules_is_saved_alike_in_every_run(tmp_path):
    (tmp_path / "helpers.py").write_text(
        "import torch\nclass Scale(torch.nn.Module):\n  forward = lambda self, x: 9 * x"
    )
    (tmp_path / "script.py").write_text(SCRIPT)

    runs = []
    for _ in range(2):
        subprocess.run([sys.executable, "script.py"], cwd=tmp_path, check=True)
        runs.append([path.read_bytes() for path in sorted(tmp_path.glob("shop/saved-models/*"))])

    (tmp_path / "helpers.py").unlink()
    assert runs[0] == runs[1]
    assert accuracy(coe.open(tmp_path / "shop")) == 1


def test_a_preprocessed_module_keeps_its_gpu_and_the_user_keeps_the_module(tmp_path, torch):
    class Net(torch.nn.Sequential):
        def forward(self, x):
            return {"logits": super().forward(x)}

    def prepare(pixels):
        np.testing.assert_equal(str(pixels.dtype), "torch.uint8")  # pytest rewrites an `assert`, which loses its source
        return pixels.flatten(1) / 255 - torch.tensor([0.5] * 16)

    torch.manual_seed(0)
    net = Net(torch.nn.Dropout(), torch.nn.Linear(16, 2, bias=False)).eval()
    pixels = torch.randint(256, (200, 4, 4), dtype=torch.uint8)
    labels = net(prepare(pixels))["logits"].argmax(1)
    loader = torch.utils.data.DataLoader(torch.utils.data.TensorDataset(pixels, labels), batch_size=64)

    forward = Net.forward
    torch.set_num_threads(2)
    project = create(
        tmp_path, {"large": net.train()}, loader, preprocess=prepare, machines=["aws/g6.xlarge"], timings={}
    )

    assert project.predict(pixels).tolist() == list(map(str, labels.tolist()))
    assert (net.training, Net.forward, torch.get_num_threads()) == (True, forward, 2)
    assert "L4" in {profile.accelerator for profile in project.profiles().profiles}
    torch.set_num_threads(1)


def test_a_module_reads_texts_through_keyword_arguments(tmp_path, torch):
    class Net(torch.nn.Module):
        def forward(self, lengths, scale):
            return scale * torch.nn.functional.one_hot(lengths % 2, 2), None

    def tokenize(texts):
        return {"lengths": torch.tensor([len(text) for text in texts]), "scale": torch.full((len(texts), 1), 9.0)}

    texts = ["a" * length for length in range(1, 200)]
    labels = [("even", "odd")[len(text) % 2] for text in texts]
    project = create(tmp_path, {"large": Net()}, (texts, labels), preprocess=tokenize)
    assert project.predict(["abc", "ab"]).tolist() == ["odd", "even"]


def test_a_module_reads_the_images_of_a_data_set_with_its_classes(tmp_path, torch):
    class Colors(torch.utils.data.Dataset):
        classes = ("red", "green", "blue")

        def __len__(self):
            return 90

        def __getitem__(self, row):
            return Image.new("RGB", (8 + row, 8), self.classes[row % 3]), row % 3

    def mean_color(images):
        return np.stack([np.asarray(image).mean(axis=(0, 1)) for image in images])

    project = create(tmp_path, {"large": torch.nn.Identity()}, Colors(), preprocess=mean_color)
    assert accuracy(project) == 1
    assert project.predict([Image.new("RGB", (30, 30), color) for color in ("blue", "red")]).tolist() == ["blue", "red"]


@pytest.mark.network
@pytest.mark.xdist_group("hub")
def test_a_hugging_face_pipeline_answers_as_in_memory(tmp_path):
    from transformers import pipeline

    from tests.members.hub_case import downloaded

    name = "distilbert/distilbert-base-uncased-finetuned-sst-2-english"
    classify = pipeline("sentiment-analysis", name, revision=downloaded(name))
    texts = [f"A {word} film, number {number}." for word in ("great", "dull") for number in range(15)]
    labels = [result["label"] for result in classify(texts)]

    assert accuracy(create(tmp_path, {"large": classify}, (texts, labels))) == 1


def test_retired_keys_are_not_written(tmp_path):
    project = create(tmp_path, defaults=2, service={"port": 8123, "strict_target": True})

    text = (project.folder / "coe.yaml").read_text()
    assert "defaults" not in text
    assert "strict_target" not in text
    assert project.file.service.port == 8123

    with pytest.raises(coe.InvalidInput, match="defaults: is retired"):
        create(tmp_path, defaults=1)
