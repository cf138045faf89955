"""The options of a model of the hub, and its files on this machine: fetched once, and found without the hub afterwards."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from contextlib import suppress
from fnmatch import fnmatch
from functools import cached_property
from pathlib import Path
from typing import Any, Literal

from pydantic import ConfigDict, Field, ValidationError

from coe.errors import CoeError, InvalidInput, Problem, Remedy, Unavailable, model_location
from coe.io.storage import files
from coe.io.storage.proposed_keys import ModelKeys
from coe.io.storage.user_folders import cache_path
from coe.io.web.hub_files import download_hub_file
from coe.members.remote import resolved
from coe.types import FrozenModel, Member, PositiveCount
from coe.types.variants import Variant

HUB_S = 10.0
CONFIG, ADAPTER_CONFIG, ADAPTER_WEIGHTS = "config.json", "adapter_config.json", "adapter_model.safetensors"
BESIDE = {
    "tokenizer": ("tokenizer*", "special_tokens_map.json", "added_tokens.json", "vocab*", "merges.txt", "*.model"),
    "image processor": ("preprocessor_config.json", "processor_config.json"),
}
"""The step before a network -> the files that it is saved in, beside the weights."""
GRAPHS = ("model.onnx", "onnx/model.onnx")
_SMALL = (".json", ".txt", ".model", ".codes", ".spm", ".tiktoken", ".jinja")
_COMMIT = re.compile("[0-9a-f]{7,40}")
_NAME = re.compile(r"\w[\w.-]*(/\w[\w.-]*)?")
_UNSUPPORTED_TASKS = {
    "ForTokenClassification": "entity recognition",
    "ForQuestionAnswering": "extracting answers",
    "ForCTC|Speech.*(Seq2Seq|Generation)|WhisperForConditionalGeneration": "speech recognition",
}
"""The tasks without one answer per input, by a pattern for their architectures."""
_LANGUAGE_MODELS = re.compile("ForCausalLM|LMHeadModel|ForConditionalGeneration")
_IMAGE_TEXT_MODELS = re.compile(r"\w*(CLIP|Siglip2?|Align)Model")
_ZERO_SHOT_IMAGES = """write "zero_shot:classify" as its entry, and save this as zero_shot.py:
  from transformers import pipeline
  CLASSES = ["cat", "dog"]  # yours, also in `data.classes`
  model = pipeline("zero-shot-image-classification", {name!r})
  def classify(images):
      if not isinstance(images, list):  # images of one size arrive as an array
          from PIL.Image import fromarray
          images = [fromarray((255 * x).round().astype("uint8").transpose(1, 2, 0)) for x in images]
      return [scores[0]["label"] for scores in model(images, candidate_labels=CLASSES)]"""


class HubOptions(FrozenModel):
    """The options of the runner `transformers`."""

    model_config = ConfigDict(coerce_numbers_to_str=True)

    revision: str = ""
    """The hub's commit, without which the model could change under its certificate."""
    classes: Any = None
    """The data's names for the model's outputs, in its order. Zero-shot and language models: each class's words."""
    white: Literal[1, 255] | None = None
    """The value of a white pixel, where pictures are arrays."""
    max_length: PositiveCount | None = None
    """Tokens after which a text is cut off; by default as many as the model takes."""
    long_texts: Literal["truncate", "reject", "windows"] = "truncate"
    """The handling of a text with more tokens than the model reads."""
    top_label: bool = False
    """True takes the highest score of a model that was trained for several labels at once."""
    tokenizer: Literal["file", "class"] | None = None
    """Which to follow if `tokenizer.json` and the class in `tokenizer_config.json` give different tokens."""
    engine: Literal["fastest", "torch", "cuda_graphs", "onnxruntime", "tensorrt", "openvino", "compile"] = "fastest"
    half: bool = False
    """The same as `precision: float16`."""
    base: str = ""
    """The base model of an adapter, in place of the one that it names."""
    base_revision: str = ""
    hypothesis: str = ""
    """Zero-shot: a sentence with ``{}`` for the class."""
    head: str = ""
    """Embeddings: the .skops file of the classifier that reads them."""
    prompt: str | None = None
    """Language models: the prompt, with ``{item}`` for the text. Embeddings: the text before every item."""
    system: str | None = None
    """Language models: the system message."""
    chat: bool | None = None
    """Language models: whether to apply the chat template. By default it is applied if there is one."""
    chat_template_kwargs: dict[str, Any] = Field(default_factory=dict)
    """Language models: variables for the chat template, such as a guard's `guideline`."""
    reply_start: str = ""
    """Language models: a text that the reply is made to start with, before the class's word."""
    decoding: Literal["greedy", "likelihood"] | None = None
    """Language models: `greedy` reads only the tokens that tell classes apart; `likelihood` only ranks the words.

    The short form in `coe.yaml` defaults to `greedy`. A `Member` without a value is greedy if its log has no scores.
    Otherwise it scores whole words, in the forms that the model writes.
    """
    normalize: bool = False
    """Embeddings: True where the head was trained with ``normalize_embeddings=True``."""
    student_head: bool = False
    """Whether the folder holds an encoder with the head of a student. `coe` sets this for the students that it trains."""


class Source:
    """A folder, an ONNX file with a config beside it, or a commit on the hub. Nothing is fetched before it is needed."""

    def __init__(self, member: Member, base_dir: Path, *, pin: str = "revision") -> None:
        """pin: the key under which the user gives the commit."""
        self.member, self.base_dir, self._pin = member, base_dir, pin
        self.where = model_location(member.name)
        if unknown := sorted(set(member.options) - set(HubOptions.model_fields)):
            rule = f"runner 'transformers' takes the options {', '.join(HubOptions.model_fields)}"
            raise self.invalid(rule, ", ".join(unknown))
        try:
            self.options = HubOptions.model_validate({k: v for k, v in member.options.items() if v is not None})
        except ValidationError as error:
            first = error.errors()[0]
            rule = f"option {first['loc'][0]} {first['msg'].replace('Input should', 'must')}"
            raise self.invalid(rule, str(first["input"])) from None
        if (member.weights is None) == (not member.model):
            rule = "runner 'transformers' takes either a folder as `weights` or a Hugging Face Hub name as `model`"
            raise self.invalid(rule, "both" if member.model else "neither")
        self.path = None if member.weights is None else resolved(member.weights, base_dir)
        self.name = member.model or str(self.path)

    def invalid(self, rule: str, found: str = "", remedy: str = "") -> InvalidInput:
        """The error for a mistake in this member."""
        return InvalidInput(Problem(self.where, rule, found, remedy))

    @property
    def variant(self) -> Variant:
        """The precision, whatever the weights were saved in, and the engine on a GPU."""
        precision, engine = self.member.computes_in, self.options.engine
        if self.graph is not None:
            if self.member.precision not in (None, "float32"):
                remedy = "export it in that precision, or use the safetensors model"
                raise self.invalid("is an ONNX graph, whose precision is fixed", precision, remedy)
            return Variant("float32", "tensorrt" if engine == "tensorrt" else "onnxruntime")
        return Variant(precision, engine if engine in ("compile", "onnxruntime", "tensorrt") else "torch")

    def check_pinned(self) -> None:
        """Raise `InvalidInput` for a model of the hub without a commit, and name the one to write."""
        if self.path is not None or _COMMIT.fullmatch(self.options.revision):
            return
        try:
            remedy = f"write `{self._pin}: {self._ask_hub()[0]}`, or download the model and use its folder"
        except Unavailable:
            remedy = f"write `{self._pin}: COMMIT`, and check the name: it is not a folder, and the Hub returned nothing for it"
        rule = f"{self.name} must be pinned to a commit, because a certificate is valid only for specific weights"
        raise self.invalid(rule, self.options.revision, remedy)

    @cached_property
    def folder(self) -> Path:
        """The folder of config and tokenizer; weights of the hub are in it after `fetch_weights`."""
        if self.path is None:
            return self._fetched([name for name in self._names if name.endswith(_SMALL)])
        if self.path.is_file() and self.path.suffix == ".onnx":
            return export_folder(self.path)
        if not self.path.is_dir():
            remedy = "save it with model.save_pretrained and tokenizer.save_pretrained, or fix the path"
            raise self.invalid(f"the folder {self.path} does not exist", remedy=remedy)
        return self.path

    def fetch_weights(self) -> None:
        """Download the weights that this machine lacks. Raises `InvalidInput` where there are only pickles."""
        wanted = [name for name in self._names if name.endswith(".safetensors")]
        if self.graph is not None:
            wanted = [name for name in self._names if name.startswith(self.graph)]  # with its external data
        if not wanted and (pickle := next((n for n in self._names if fnmatch(n, "*model*.bin")), None)):
            rule = f"{self.name} must have its weights in safetensors format, because loading a pickle can run arbitrary code"
            remedy = 'if you trust it, load it with from_pretrained, and call save_pretrained("FOLDER")'
            raise self.invalid(rule, pickle, remedy)
        if self.path is None:
            self._fetched(wanted)

    @cached_property
    def graph(self) -> str | None:
        """The ONNX file below `folder`, of an export without other weights."""
        if self.path is not None and self.path.is_file():
            return str(self.path.relative_to(self.folder))
        graphs = [name for name in self._names if name.endswith(".onnx")]
        if not graphs or any(name.endswith(".safetensors") for name in self._names):
            return None
        usual = [name for name in GRAPHS if name in graphs]
        if not usual and len(graphs) > 1:
            raise self.invalid(f"{self.name} has several graphs", ", ".join(graphs), "give the path of one graph file")
        return (usual or graphs)[0]

    @property
    def has_one_output(self) -> bool:
        """Whether the model returns a single score, as rerankers and regression models do."""
        if self.options.head or self.options.hypothesis or self.member.is_prompted:
            return False
        config = self.settings(CONFIG)
        return bool(config.get("num_labels", len(config.get("id2label") or ())) == 1)

    @property
    def is_language_model(self) -> bool:
        """Whether the model generates text from text."""
        if self.base is not None:
            return self.settings(ADAPTER_CONFIG).get("task_type") in ("CAUSAL_LM", "SEQ_2_SEQ_LM")

        architectures = ", ".join(self.settings(CONFIG).get("architectures") or ())
        is_unsupported = any(re.search(pattern, architectures) for pattern in _UNSUPPORTED_TASKS)
        return bool(_LANGUAGE_MODELS.search(architectures)) and not is_unsupported

    def latest_commit(self) -> str:
        """Ask the Hub for the model's current commit."""
        return self._ask_hub()[0]

    def check_task(self) -> None:
        """Raise `InvalidInput` for a model whose output is not one answer per input."""
        architectures = ", ".join(self.settings(CONFIG).get("architectures") or ())
        for pattern, task in _UNSUPPORTED_TASKS.items():
            if re.search(pattern, architectures):
                rule = f"{self.name} is a model for {task}, which is not supported"
                raise self.invalid(rule, architectures, "use a model that classifies whole inputs")

        if self.base is None and self.is_language_model:
            rule = f"{self.name} is a language model, so it needs a prompt with {{item}}, and a word for each class"
            keys = ModelKeys(prompt="Is this spam? {item}", classes={"spam": "Yes", "ham": "No"})
            raise self.invalid(rule, architectures, Remedy("add yours to its entry, as in ", keys))
        if _IMAGE_TEXT_MODELS.fullmatch(architectures):
            rule = f"{self.name} classifies images zero-shot, which needs a function"
            raise self.invalid(rule, architectures, _ZERO_SHOT_IMAGES.format(name=self.name))

    def missing_threshold(self) -> InvalidInput:
        """Return the error for a model with one output whose entry does not say how that gives a class."""
        rule = f"{self.name} returns a single score, so it needs a threshold to give an answer"
        remedy = Remedy(
            "add the cut to its entry: ",
            ModelKeys(threshold=0.5, score="sigmoid"),
            " for a score after the sigmoid, or ",
            ModelKeys(threshold=0, score="raw"),
            " for the logit; reranking documents by that score is not supported",
        )
        return InvalidInput(Problem(self.where, rule, "num_labels: 1", remedy))

    def settings(self, name: str) -> Any:
        """The content of a JSON file of the folder; empty where there is none."""
        path = self.folder / name
        try:
            return json.loads(files.read_text(path)) if path.is_file() else {}
        except ValueError as error:
            raise self.invalid(f"{path} must be JSON", str(error), "save the model again") from None

    @cached_property
    def base(self) -> Source | None:
        """The base model of an adapter; None for other models."""
        adapter = self.settings(ADAPTER_CONFIG)
        if not adapter:
            return None
        name = self.options.base or str(adapter.get("base_model_name_or_path") or "")
        fields: dict[str, Any] = {"weights": name}
        if not name or not resolved(name, self.base_dir).is_dir():
            if not _NAME.fullmatch(name):
                rule = f"{self.name} is an adapter, so its base model must be a local folder or a Hugging Face Hub name"
                remedy = Remedy("add it to the adapter's entry: ", ModelKeys(base="FOLDER"))
                raise self.invalid(rule, name or "none", remedy)
            fields = {"model": name, "options": {"revision": self.options.base_revision or adapter.get("revision")}}
        return Source(
            Member(name=self.member.name, runner="transformers", **fields), self.base_dir, pin="base_revision"
        )

    def companions(self) -> list[Path]:
        """Local files and folders beside the weights that decide answers: a head, a base model, the tokenizer of a graph."""
        found = [resolved(self.options.head, self.base_dir)] if self.options.head else []
        if self.path is not None and self.path.is_file():
            found += [*self.folder.glob(CONFIG), *(path for what in BESIDE for path in saved(what, self.folder))]
        elif (self.options.base or (self.path is not None and self.path.is_dir())) and self.base and self.base.path:
            found.append(self.base.path)
        return found

    @cached_property
    def _names(self) -> list[str]:
        """The model's files, without folders such as the checkpoints of its training."""
        names = self._listing[1] if self.path is None else _names_below(self.folder)
        return [name for name in names if re.fullmatch(r"(onnx/|\d+_\w+/)?[^/]+", name)]

    @cached_property
    def _listing(self) -> tuple[str, list[str]]:
        """The full commit and its files. They are noted on this machine, so that the hub is asked once."""
        self.check_pinned()
        revision = self.options.revision
        note = cache_path("hub") / f"{self.name.replace('/', '--')}@{revision}.json"
        with suppress(OSError, ValueError):
            commit, names = json.loads(note.read_bytes())
            return commit, names
        try:
            found = self._ask_hub()
        except Unavailable:
            for folder in self._snapshots.glob(f"{revision}*"):  # fetched by others, perhaps into an image
                if (folder / ("modules.json" if self.options.head else CONFIG)).is_file():
                    return folder.name, _names_below(folder)
            if len(revision) < 40:
                rule = f"{self._pin} must be a full 40-character commit hash of {self.name}"
                raise self.invalid(
                    rule, revision, "remove it, and the next error message shows the latest commit"
                ) from None
            raise
        with suppress(OSError, CoeError):  # the home folder may be read-only
            note.parent.mkdir(parents=True, exist_ok=True)
            files.write_text(note, json.dumps(found))
        return found

    @property
    def _snapshots(self) -> Path:
        from huggingface_hub import constants

        return Path(constants.HF_HUB_CACHE) / f"models--{self.name.replace('/', '--')}" / "snapshots"

    def _ask_hub(self) -> tuple[str, list[str]]:
        try:
            from huggingface_hub import HfApi

            info = HfApi().model_info(self.name, revision=self.options.revision or None, timeout=HUB_S)
        except Exception as error:  # errors of the library, of its HTTP client
            raise self._unavailable(error) from None
        return str(info.sha), [file.rfilename for file in info.siblings or ()]

    def _fetched(self, names: Sequence[str]) -> Path:
        """The commit's folder in the cache of the hub's client, with these files. That locks them: replicas share a download."""
        commit = self._listing[0]
        folder = self._snapshots / commit
        try:
            for name in names:
                if not (folder / name).is_file():
                    download_hub_file(self.name, name, commit)
        except Exception as error:  # errors of the library, of its HTTP client, of the disk
            raise self._unavailable(error) from None
        return folder

    def _unavailable(self, error: Exception) -> Unavailable:
        remedy = "check the name and the commit; a private or gated model needs HF_TOKEN"
        return Unavailable(
            f"{self.where}: {self.name} cannot be downloaded from the Hugging Face Hub ({in_a_line(error)}); {remedy}"
        )


def in_onnxruntime(member: Member, base_dir: Path) -> bool:
    """True where a member of the runner `transformers` needs ONNX Runtime on a GPU."""
    return Source(member, base_dir).variant.engine in ("onnxruntime", "tensorrt")


def _names_below(folder: Path) -> list[str]:
    return sorted(
        str(path.relative_to(folder)) for depth in ("*", "*/*") for path in folder.glob(depth) if path.is_file()
    )


def saved(what: str, folder: Path) -> list[Path]:
    """Files of a folder that hold a tokenizer or an image processor."""
    return sorted({path for pattern in BESIDE[what] for path in folder.glob(pattern) if path.is_file()})


def export_folder(graph: Path) -> Path:
    """The folder with the config of an ONNX file: its own, or the one above `onnx/`."""
    is_below = graph.parent.name == "onnx" and not (graph.parent / CONFIG).is_file()
    return graph.parent.parent if is_below else graph.parent


def is_export(path: Path) -> bool:
    """True for a folder, and for an ONNX file with a transformer's config and tokenizer beside it, as optimum writes them."""
    folder = export_folder(path)
    return path.is_dir() or (
        path.is_file() and (folder / CONFIG).is_file() and (folder / "tokenizer_config.json").is_file()
    )


def in_a_line(error: Exception) -> str:
    """The start of a library's message."""
    return " ".join(str(error).split())[:300]
