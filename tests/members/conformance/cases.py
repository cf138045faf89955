"""A model for each runner, with its own answers. All know their classes in the order `OWN_ORDER`."""

import hashlib
import json
import shlex
import sys
from contextlib import nullcontext
from dataclasses import dataclass, field
from pathlib import Path

import httpx
import numpy as np

import coe
from coe.io.storage import files
from coe.members.runners import deployment_runner
from coe.members.shorthand import member_from
from coe.types import Member, Pool
from coe.types.pool import Column
from tests.members.conformance import chat_server
from tests.members.conformance.outputs import OWN_ORDER, outputs
from tests.project.test_serve_deployments import FakeApplication

X = np.random.default_rng(0).normal(size=(60, 2)).astype(np.float32)
NUMBERS = X.argmax(axis=1)
NAMES = np.array(OWN_ORDER)[NUMBERS]
TEXTS = np.array([[f"{name} {row}"] for row, name in enumerate(NAMES)])
AS_TEXT = {"input_shape": (1,), "input_dtype": "text"}


@dataclass
class Case:
    """A model's entry, its inputs, and the class that it gives each of them outside coe."""

    entry: dict
    answers: np.ndarray = field(default_factory=NAMES.copy)
    x: np.ndarray = field(default_factory=X.copy)
    form: dict = field(default_factory=lambda: {"input_shape": (2,)})

    def pool(self, classes, folder):
        return Pool(classes=classes, members=(member_from("m", self.entry, folder),), **self.form)


@dataclass
class Cases:
    """Has one method for each runner, which takes the form of the model's outputs."""

    folder: Path
    patch: object

    def sklearn(self, form):
        import skops.io
        from sklearn.linear_model import LogisticRegression

        return self._fit("sklearn", LogisticRegression(), form, "m.skops", skops.io.dump)

    def lightgbm(self, form):
        from lightgbm import LGBMClassifier

        model = LGBMClassifier(n_estimators=9, min_child_samples=3, n_jobs=1, verbose=-1)
        return self._fit("lightgbm", model, form, "m.txt", lambda model, path: model.booster_.save_model(path))

    def xgboost(self, form):
        from xgboost import XGBClassifier

        return self._fit("xgboost", XGBClassifier(n_estimators=5, n_jobs=1), form, "m.json", XGBClassifier.save_model)

    def catboost(self, form):
        from catboost import CatBoostClassifier

        model = CatBoostClassifier(iterations=5, thread_count=1, verbose=False, allow_writing_files=False)
        return self._fit("catboost", model, form, "m.cbm", CatBoostClassifier.save_model)

    def onnx(self, form):
        from skl2onnx import to_onnx
        from sklearn.linear_model import LogisticRegression

        def save(model, path):
            Path(path).write_bytes(to_onnx(model, X).SerializeToString())

        return self._fit("onnx", LogisticRegression(), form, "m.onnx", save)

    def _fit(self, runner, model, form, file, save):
        answers = model.fit(X, NAMES if form == "names" else NUMBERS).predict(X)
        save(model, str(self.folder / file))
        return Case({runner: file}, answers if form == "names" else np.array(OWN_ORDER)[answers])

    def torch(self, _form, columns=(0, 1)):
        import torch
        from safetensors.torch import save_file

        save_file({"weight": torch.eye(2)[list(columns)], "bias": torch.zeros(2)}, self.folder / "m.safetensors")
        options = {"in_features": 2, "out_features": 2}
        return Case({"runner": "torch", "model": "torch.nn:Linear", "weights": "m.safetensors", "options": options})

    def transformers(self, form):
        from tests.members import tiny_models

        labels = OWN_ORDER if form == "names" else ("LABEL_0", "LABEL_1")
        model, tokenizer = tiny_models.saved(self.folder / "m", labels=labels)
        texts = tiny_models.texts(len(X))

        # Random weights would give nearly all texts one class.
        model.classifier.bias.data[0] += np.median(np.diff(np.log(tiny_models.alone(model, tokenizer, texts))))
        model.save_pretrained(self.folder / "m")

        answers = np.array(OWN_ORDER)[tiny_models.alone(model, tokenizer, texts).argmax(axis=1)]
        return Case({"transformers": "m"}, answers, np.array(texts)[:, None], AS_TEXT)

    def callable(self, form, columns=(0, 1)):
        options = {"form": form, "columns": list(columns)}
        return Case({"runner": "callable", "model": "tests.members.conformance.outputs:outputs", "options": options})

    def deployment(self, form, columns=(0, 1)):
        application = FakeApplication(answer=lambda item: outputs(item[None], form, columns)[0])
        self.patch.setattr(deployment_runner, "import_path", lambda *_: lambda _: nullcontext(application))
        self.patch.setattr(deployment_runner, "time", application)
        return Case({"application": "theirs", "usd_per_hour": 1})

    def endpoint(self, form):
        def tensor(name, values):
            values = np.array([json.dumps(value) if isinstance(value, list | dict) else value for value in values])
            datatype = {"U": "BYTES", "f": "FP32", "i": "INT64"}[values.dtype.kind]
            return {"name": name, "datatype": datatype, "shape": values.shape, "data": values.ravel().tolist()}

        def reply(request):
            result = outputs(np.reshape(request["inputs"][0]["data"], (-1, 2)), form)
            return {
                "outputs": [tensor(*pair) for pair in (result if isinstance(result, dict) else {"y": result}).items()]
            }

        self._mock_http(reply)
        return Case({"endpoint": "http://model.test/v2/models/m"})

    def openai(self, _form):
        self._mock_http(chat_server.reply)
        options = {"model": "m", "base_url": "http://model.test/v1", "prompt": "{item}"}
        return Case({"runner": "openai", "options": options}, x=TEXTS, form=AS_TEXT)

    def _mock_http(self, reply):
        def handle(_transport, request):
            return httpx.Response(200, json=reply(json.loads(request.content)) if request.content else {})

        self.patch.setattr(httpx.HTTPTransport, "handle_request", handle)

    def server(self, _form):
        command = f"{shlex.join([sys.executable, chat_server.__file__])} --port {{port}}"
        return Case({"serve": command, "gpus": 0, "parameters": "1M", "prompt": "{item}"}, x=TEXTS, form=AS_TEXT)

    def table(self, _form):
        rows = np.arange(len(X), dtype=np.float32)[:, None]
        files.write_predictions(self.folder / "m.npz", coe.predictions({"m": NAMES}, NAMES, rows, classes=OWN_ORDER))
        return Case({"table": "m.npz"}, x=rows, form={"input_shape": (1,)})

    def encoder(self, _form):
        from tokenizers import Tokenizer, models, pre_tokenizers

        tokenizer = Tokenizer(models.WordLevel({"spam": 0, "ham": 1, "?": 2}, "?"))
        tokenizer.pre_tokenizer = pre_tokenizers.Whitespace()
        (folder := self.folder / "m").mkdir()
        tokenizer.save(str(folder / "tokenizer.json"))
        np.save(folder / "table.npy", np.eye(3, 2, dtype=np.float32))
        np.savez(folder / "head.npz", weight=np.eye(2), bias=np.zeros(2), is_normalised=False)
        return Case({"runner": "encoder", "weights": "m"}, x=TEXTS, form=AS_TEXT)

    def t5_student(self, precision):
        """Return the student `t5` of a tiny encoder, trained as in a project."""
        import transformers

        from coe.members.hub.source import Source
        from coe.members.students.pretrained import PretrainedEncoder
        from coe.members.students.recipe import TrainingSet
        from coe.members.students.sentence_encoder import T5Encoder
        from tests.support.tiny_t5 import tiny_t5

        (self.folder / "vocab.txt").write_text("\n".join(["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", *OWN_ORDER]))
        tokenizer = transformers.BertTokenizerFast(str(self.folder / "vocab.txt"), model_max_length=512)
        tokenizer.save_pretrained(self.folder / "t5")
        tiny_t5(len(tokenizer)).save_pretrained(self.folder / "t5")
        encoder = Member(name="t5", runner="transformers", weights="t5")
        self.patch.setattr(PretrainedEncoder, "download", lambda _: Source(encoder, self.folder))

        recipe = T5Encoder()
        pool = Pool(classes=OWN_ORDER, members=(encoder,), **AS_TEXT)
        (self.folder / "int8").mkdir()
        recipe.train(TrainingSet(encoder, pool, self.folder, TEXTS, NUMBERS, None, None), self.folder / "int8")
        if precision == "int8":
            return Case(recipe.member_fields(encoder, pool, "int8"), x=TEXTS, form=AS_TEXT)

        recipe.write_float16(self.folder / "int8", self.folder / "float16")
        return Case(recipe.float16_fields(encoder, pool, "float16") | {"precision": "float16"}, x=TEXTS, form=AS_TEXT)

    def overlap(self, _form):
        model = {"word_weights": {}, "unseen_weight": 1, "coefficients": [2, 0, 0, 0, 0, 0, 0], "intercept": -1}
        (self.folder / "m").mkdir()
        (self.folder / "m/model.json").write_text(json.dumps(model))

        columns = (Column(name="a", type="str"), Column(name="b", type="str"))
        x = np.array([[json.dumps({"a": "ham", "b": text}).encode()] for (text,) in TEXTS], dtype=object)
        form = {"input_shape": (1,), "input_dtype": "record", "columns": columns}
        return Case({"runner": "overlap", "weights": "m"}, x=x, form=form)

    def large_network(self, form):
        """Return a network of about 0.4 GiB, of which a second copy would show."""
        import torch
        from safetensors.torch import save_file

        from tests.gpu.networks import large
        from tests.members import tiny_models

        if form == "transformer":
            sizes = {"hidden_size": 1024, "intermediate_size": 8192, "num_hidden_layers": 10, "initializer_range": 0.02}
            model, _ = tiny_models.saved(self.folder / "m", labels=OWN_ORDER, **sizes)
            model.bfloat16().save_pretrained(self.folder / "m")
            return Case({"transformers": "m", "precision": "bfloat16"}, x=TEXTS, form=AS_TEXT)
        if form == "graph":
            axes = {"input_names": ["x"], "dynamic_axes": {"x": [0]}}
            torch.onnx.export(large(), (torch.tensor(X),), self.folder / "m.onnx", dynamo=False, **axes)
            return Case({"onnx": "m.onnx"})
        if form in ("module", "hashed module"):
            torch.save(large(), self.folder / "m.pt")
            sha256 = hashlib.sha256((self.folder / "m.pt").read_bytes()).hexdigest()
            return Case({"pickle": "m.pt"} | ({} if form == "module" else {"sha256": sha256}))

        save, file = (torch.save, "m.ckpt") if form == "checkpoint" else (save_file, "m.safetensors")
        save(large().state_dict(), self.folder / file)
        return Case({"runner": "torch", "model": "tests.gpu.networks:large", "weights": file})
