"""The short forms in which `coe.yaml` names models, and the member of a pool that each one stands for.

    models:
      ridge: ridge.skops                                          # format inferred from the extension
      churn: churn.ubj                                            # XGBoost; also LightGBM .txt and CatBoost .cbm
      pipe:  {joblib: pipeline.joblib}                            # pickles can run code, so name the format
      spam:  {joblib: [tfidf.pkl, svm.pkl, labels.pkl]}           # steps: transformers, classifier, label encoder
      flow:  {mlflow: "models:/churn@champion"}                   # or an MLflow folder; also {sagemaker: model.tar.gz}
      net:   {torch: net.pt2}                                     # torch.export or TorchScript; can run code
      trees: s3://models/trees.onnx                               # or http, gs, hf; each node verifies the hash
      small: {torch: "nets:small", weights: small.safetensors}    # a factory function in nets.py
      rules: "mymodels:predict"                                   # maps a batch to probabilities
      near:  {function: "mymodels:near", weights: near.npz}       # changes to `weights` are detected
      young: {function: "mymodels:young", columns: [age, city]}   # input columns, for any model
      alarm: {xgboost: fraud.ubj, threshold: {fraud: 0.15}}       # decision threshold
      bert:  {transformers: my-finetuned-bert}                    # a folder or Hugging Face Hub name
      old:   http://triton:8000/v2/models/churn                   # Open Inference Protocol
      mini:  {openai: gpt-5.4-mini, key: OPENAI_API_KEY}          # the API key's environment variable
      guard: {serve: "vllm serve MODEL --port {port}"}            # a server that coe starts
      ours:  {application: letters, replica: aws/g6.xlarge}       # a running Ray Serve application
    exact: {runner: onnx, weights: trees.onnx, options: {}}     # long form: `coe.Member` fields

A kind that is known but cannot be run is refused, with an alternative.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Mapping
from importlib.machinery import PathFinder
from pathlib import Path, PurePosixPath
from typing import Any

from pydantic import Field, ValidationError, field_validator

from coe.cost.hosted import ADDRESSES
from coe.errors import InvalidInput, Problem, similar_names
from coe.io.data.labels import in_yaml, spelled
from coe.io.storage.parsing import flow_yaml
from coe.members import pickles
from coe.members.deployment_entry import deployment_options, is_deployment
from coe.members.discovery import is_whole_module, kind_of_file
from coe.members.hub import setfit
from coe.members.hub.source import HubOptions, is_export
from coe.members.images.options import IMAGE_OPTIONS
from coe.members.packaged.forms import KINDS, inner_form, packaged_kind
from coe.members.remote import check_scheme, is_uri
from coe.members.server_entry import SERVER_KEYS, server_options
from coe.members.threshold import read_threshold
from coe.types import Count, FrozenModel, Member, NotNegative, Positive, PositiveCount
from coe.types.pool import runner_called
from coe.types.servers import is_served

FORMS = (
    "write a file (ridge.skops, churn.ubj, trees.onnx), a function ('mymodels:predict'), an endpoint URL, or one "
    "of {joblib: model.joblib}, {mlflow: FOLDER}, {torch: 'nets:small', weights: small.safetensors}, "
    "{transformers: FOLDER}, {openai: gpt-5.4-mini, key: OPENAI_API_KEY}"
)
OPTIONS = {
    "sklearn": ("classes", "trusted", "then", "gaps", "trees", *pickles.OPTIONS),
    "lightgbm": ("classes", "categories"),
    "xgboost": ("classes", "categories", "gaps", "trees"),
    "catboost": ("classes", "gaps", "leading_zeros"),
    "onnx": ("output", "output_name", "classes", "gaps", "leading_zeros", *IMAGE_OPTIONS),
    "table": ("member",),
    "torch": (),
    "callable": (),
    "transformers": tuple(HubOptions.model_fields),
    "endpoint": ("classes", "output", "input", "key", "timeout_s"),
}
"""Runner -> its options, which short forms name beside the model. Arguments of your own code go into `options`."""
HUB_KINDS = ("timm", "embeddings", "sentence-transformers", "zero-shot", "zero_shot", "peft", "lora")
"""Kinds that stand for the runner `transformers`, some of them with an option."""
PICKLE_KINDS = ("joblib", "pickle", "torchscript")
"""Kinds that opt in to a file that may run code. They stand for the runner `sklearn` or `torch`."""
TORCH_FILES = (".pt", ".pth", ".pt2", ".ckpt", ".bin", ".torchscript")
HYPOTHESIS = "This example is {}."
PROMPT = "{item}\n\nWhich of these is it?\n{classes}\n\nEnd your reply with: Answer: (one of them)"

_ENDINGS = {
    ".skops": "sklearn",
    ".txt": "lightgbm",
    ".json": "xgboost",
    ".ubj": "xgboost",
    ".cbm": "catboost",
    ".onnx": "onnx",
    ".npz": "table",
}
_COMMON_KEYS = ("description", "threshold", "score", "columns")
"""Keys that every type of model accepts."""
_UNTYPED_KEYS = ("model", "file", "path", "url", "uri", "weights")
"""Keys that users write in place of a model's type."""
_PROMPTED_KINDS = ("transformers", "peft", "lora")
"""Kinds whose `prompt` makes them a language model."""
_REPLY_KEYS = frozenset({"extract", "pattern", "normalise", "letters", "classes"})
"""Keys that decide how a hosted model's replies are read. The runner derives `extract: label` from `classes` itself."""
_FUNCTION_PATH = re.compile(r"[A-Za-z_][\w.]*:[A-Za-z_][\w.]*")
_VARIABLE = re.compile(r"[A-Z_][A-Z0-9_]*")

_SKOPS = 'save the estimator again:\n  import skops.io\n  skops.io.dump(model, "{stem}.skops")\nthen write {stem}.skops'
_SAFETENSORS = (
    'save the weights again:\n  from safetensors.torch import save_file\n  save_file(model.state_dict(), "{stem}.safetensors")\n'
    'then write {{torch: "module:function_that_builds_it", weights: {stem}.safetensors}}'
)
_ONNX = "export it to ONNX{how}, then write {{stem}}.onnx"
_KERAS = _ONNX.format(how=' with model.export("{stem}.onnx", format="onnx")')
_FUNCTION = (
    "wrap it in a function that maps a batch to probabilities, in a module next to this file, and give the file "
    'or folder that it loads: {{function: "mymodels:predict", weights: PATH}}'
)
_RUNS_CODE = "is a pickle, which can run arbitrary code when loaded"
_PICKLE = (_RUNS_CODE, "if you trust it, write {{joblib: {file}}}; or, more safely, " + _SKOPS)
_TORCH_PICKLE = (
    _RUNS_CODE,
    "for a whole module that you trust, write {{pickle: {file}}}; or, more safely, " + _SAFETENSORS,
)
_BOOSTER = (
    "does not identify the library that saved it",
    "write {{xgboost: {file}}}, {{lightgbm: {file}}} or {{catboost: {file}}}",
)
_SERVED = (
    "needs its own inference server",
    "start it with Ollama, vLLM or llama.cpp, then write {{openai: NAME, at: URL}}",
)

REFUSED = {
    **dict.fromkeys((ending[1:] for ending in pickles.ENDINGS), _PICKLE),
    **dict.fromkeys(("pt", "pth", "bin"), _TORCH_PICKLE),
    **dict.fromkeys(("pt2", "torchscript"), ("can run arbitrary code when loaded", "if you trust it, write {{torch: {file}}}")),
    "ckpt": ("contains only weights, without the model's code", "write {{torch: 'module:function_that_builds_it', "
             "weights: {file}}}"),
    "safetensors": ("contains only weights, without the model's code", "write {{torch: 'module:function_that_builds_it', "
                    "weights: {stem}.safetensors}}, or {{transformers: FOLDER}}"),
    **dict.fromkeys(("keras", "tensorflow", "tf", "h5", "hdf5", "pb"), ("cannot be run in this format", _KERAS)),
    **dict.fromkeys(("tflite", "openvino", "coreml", "tensorrt", "pmml"), ("cannot be run in this format", _ONNX.format(how=""))),
    **dict.fromkeys(("model", "bst"), _BOOSTER),
    **dict.fromkeys(("gguf", "ggml", "llama.cpp"), _SERVED),
    **dict.fromkeys(("jax", "flax", "spacy", "fasttext", "bentoml", "r"), ("has no built-in runner", _FUNCTION)),
}  # fmt: skip
"""Ending of a file or name of a kind that cannot be run directly -> the reason, and an alternative."""


def member_from(name: str, form: str | Mapping[str, Any], folder: Path) -> Member:
    """The member that a line under `models` stands for. `folder` holds `coe.yaml`, its files and its modules.

    Prices beside a model (keys that begin with ``usd_``) are for the caller to read. Raises `InvalidInput` naming key, value,
    rule and remedy for an unknown form, an absent file or module, and a kind that cannot be run here.
    """
    where, is_short = f"coe.yaml: models.{name}", isinstance(form, str)
    if isinstance(form, str):
        form = {_kind_of_text(where, form, folder): form}
    if not isinstance(form, Mapping) or not all(isinstance(key, str) for key in form):
        raise _invalid(where, "is not a valid model entry", repr(form), FORMS)
    given = {key: value for key, value in form.items() if not key.startswith("usd_") and key != "multi_label"}
    if not isinstance(form.get("multi_label", True), bool):
        remedy = "name the labels and thresholds at the top level of coe.yaml: `multi_label: {toxic: 0.5}`"
        raise _invalid(f"{where}.multi_label", "must be true or false", repr(form["multi_label"]), remedy)
    if "gpu_precision" in given:
        rule = "is set by the planner, once it is certified"
        remedy = "remove it, or write `precision`"
        raise _invalid(f"{where}.gpu_precision", rule, str(given["gpu_precision"]), remedy)
    if "runner" in given:
        fields = given
    elif is_served(given):
        fields = _served_fields(where, form, folder)
    elif is_deployment(given):
        fields = _deployment_fields(where, form, folder)
    else:
        fields = _fields(where, inner_form(given, folder, where, is_short=is_short), folder, is_short=is_short)
    if isinstance(fields.get("columns"), str):
        fields["columns"] = [fields["columns"]]
    if "threshold" in fields:
        fields["threshold"] = read_threshold(f"{where}.threshold", fields["threshold"])
    try:
        member = Member.model_validate({"name": name, **fields})
    except ValidationError as error:
        raise InvalidInput(
            Problem(
                ".".join([where, *(str(part) for part in e["loc"])]),
                e["msg"][:1].lower() + e["msg"][1:],
                "" if e["type"] in ("value_error", "extra_forbidden") else repr(e["input"])[:60],  # it may hold a key
                f"valid keys: {', '.join(Member.model_fields)}" if e["type"] == "extra_forbidden" else "",
            )
            for e in error.errors()
        ) from None
    return member


def refusal(kind: str, where: str, value: str = "") -> InvalidInput:
    """The reason why a kind of model cannot be run, and an alternative; named by a word or by a file's ending."""
    known = REFUSED.get(kind.lower().lstrip("."))
    if known is None:
        near = similar_names(
            kind, [*OPTIONS, *HUB_KINDS, *PICKLE_KINDS, *KINDS, *ADDRESSES, "scikit-learn", "pytorch", "function"]
        )
        return _invalid(
            where, f"'{kind}' is not a known model type", value, f"did you mean {near[0]}?" if near else FORMS
        )
    rule, remedy = known
    stem = str(PurePosixPath(value).with_suffix("")) if value and ":" not in value else "model"
    return _invalid(where, rule, value or kind, remedy.format(stem=stem, file=flow_yaml(value or "FILE")))


def _file_refusal(where: str, path: str, folder: Path) -> InvalidInput:
    """Return the error for a file whose extension is in `REFUSED`. A `.model` file may turn out to be a pickle."""
    extension = PurePosixPath(path).suffix.lower().lstrip(".")
    is_pickle = REFUSED[extension] is _BOOSTER and kind_of_file(folder / Path(path).expanduser()) == "joblib"
    return refusal("pickle" if is_pickle else extension, where, path)


def _missing_type(where: str, form: Mapping[str, Any], folder: Path) -> InvalidInput:
    """Return the error for an entry without a known model type, such as ``{model: ridge.skops}``.

    Raises:
        InvalidInput: The model would be refused in the short form too, such as a pickle.
    """
    key = next((key for key in form if key not in _COMMON_KEYS), next(iter(form), ""))
    value = form.get(key)
    if key.lower() not in _UNTYPED_KEYS:
        return refusal(key, where, value if isinstance(value, str) else "")

    rule = f"'{key}' is not a model type"
    if not isinstance(value, str) or not value:
        return _invalid(where, rule, remedy=FORMS)

    kind = _kind_of_text(where, value, folder)
    inner_form({kind: value}, folder, where, is_short=True)  # writing a package's type opts in to the pickles in it
    if kind == "callable":
        has_torch_weights = str(form.get("weights")).lower().endswith((".safetensors", *TORCH_FILES))
        kind = "torch" if has_torch_weights else "function"

    line = flow_yaml({kind: value})[1:-1]
    return _invalid(where, rule, remedy=f"write `{line}` instead of `{key}`")


def _kind_of_text(where: str, text: str, folder: Path) -> str:
    """The kind of a model that is given as one text: a file, a folder, a function or an address."""
    ending = PurePosixPath(text).suffix.lower()
    if (kind := packaged_kind(text, folder)) is not None:
        return kind
    _refuse_setfit_head(where, text, folder)
    if pickles.is_pickle(text):
        raise refusal("pickle", where, text)
    if is_uri(text) and ending in _ENDINGS:
        return _ENDINGS[ending]
    if re.match(r"https?://", text) and ending.lstrip(".") not in REFUSED:
        if "/v2/models/" in text:
            return "endpoint"
        remedy = f"write {text.rstrip('/')}/v2/models/NAME, or {{openai: NAME, at: URL}} for a language model"
        raise _invalid(where, "the URL must identify a model", text, remedy)
    if _FUNCTION_PATH.fullmatch(text):
        return "callable"
    if ending in _ENDINGS:
        return _ENDINGS[ending]
    if (folder / Path(text).expanduser() / "saved_model.pb").is_file():
        raise refusal("tensorflow", where, text)
    if (folder / Path(text).expanduser()).is_dir():
        return "transformers"
    if ending.lstrip(".") in REFUSED:
        raise _file_refusal(where, text, folder)
    if re.fullmatch(r"[\w-]+/[\w.-]+", text):
        raise _invalid(
            where,
            "is not an existing file or folder",
            f"'{text}'",
            f"for a Hugging Face Hub model, write {{transformers: {text}}}",
        )
    raise _invalid(where, "the model type cannot be inferred from this name", f"'{text}'", FORMS)


def _fields(where: str, form: Mapping[str, Any], folder: Path, *, is_short: bool) -> dict[str, Any]:
    """The fields of a member from its kind, what it names, and the options beside it. is_short: the kind was not written."""
    kinds = [key for key in form if runner_called(key) in OPTIONS or key.lower() in (*ADDRESSES, *HUB_KINDS)]
    kinds += [key for key in form if key.lower() in PICKLE_KINDS and not isinstance(form[key], bool)]
    if not kinds:
        raise _missing_type(where, form, folder)
    if len(kinds) > 1:
        raise _invalid(where, "must have exactly one model type", " and ".join(kinds), "give each model its own entry")
    kind, value = kinds[0], form[kinds[0]]
    at = where if is_short else f"{where}.{kind}"
    rest = {key: entry for key, entry in form.items() if key != kind}
    if isinstance(value, list) and value and (runner_called(kind) == "sklearn" or kind.lower() in PICKLE_KINDS):
        value, *pieces = value
        rest |= {"then": pieces} if pieces else {}
    if not isinstance(value, str) or not value:
        raise _invalid(at, "must name the model", repr(value), FORMS)
    fields: dict[str, Any] = {key: rest.pop(key) for key in _COMMON_KEYS if key in rest}
    options = dict(rest.pop("options", None) or {})
    if kind.lower() in ADDRESSES:
        if _REPLY_KEYS.isdisjoint(rest | options):
            rest["extract"] = "label"
        return {**fields, "runner": "openai", "options": _language_model(where, kind.lower(), value, rest) | options}
    is_prompted = runner_called(kind.lower()) in _PROMPTED_KINDS and "prompt" in rest | options
    if is_prompted and rest.get("decoding") is None:
        rest["decoding"] = "greedy"
    runner = runner_called(kind, value)
    if kind.lower() in HUB_KINDS or (runner == "onnx" and is_export(folder / Path(value).expanduser())):
        runner = "transformers"
    if kind.lower() in PICKLE_KINDS or (runner == "torch" and is_whole_module(folder / Path(value).expanduser())):
        is_torch = kind.lower() not in ("joblib", "pickle") or value.lower().endswith(TORCH_FILES[:3])
        runner, rest["pickle"] = "torch" if is_torch else "sklearn", True
    fields["runner"], known = runner, OPTIONS[runner]
    variant = ("precision",) if runner == "transformers" else ("precision", "engine")  # there `engine` is an option
    fields |= {key: rest.pop(key) for key in variant if key in rest}
    if runner == "torch" and (image := {key: rest.pop(key) for key in IMAGE_OPTIONS if key in rest}):
        fields["image"] = image
    if "preprocess" in rest:
        fields["preprocess"] = _preprocess(f"{where}.preprocess", str(rest.pop("preprocess")), folder, rest)
    if runner == "callable" and rest.get("pickle"):
        fields["weights"], known = _file(at, value, folder, None), pickles.OPTIONS
        _check_names(at, "modules", rest | options)
    elif runner == "sklearn" or (runner == "torch" and rest.get("pickle")):
        fields["weights"], known = value, known or pickles.OPTIONS
        rest |= _saved_objects(at, value, rest | options, folder)
    elif runner in ("onnx", "lightgbm", "xgboost", "catboost"):
        if pickles.is_pickle(value):
            raise refusal("pickle", at, value)
        fields["weights"] = _file(at, value, folder, ".onnx" if runner == "onnx" else None)
    elif runner in ("torch", "callable"):
        fields["model"] = _function(at, value, folder)
        if "weights" in rest:
            fields["weights"] = _weights(f"{where}.weights", str(rest.pop("weights")), folder, runner)
    elif runner == "transformers":
        fields |= _hub_model(at, kind.lower(), value, folder)
        rest |= _hub_options(where, kind.lower(), value, rest | options, folder)
    else:
        options["url" if runner == "endpoint" else "predictions"] = value
    _refuse_unknown(where, rest, known, runner in ("torch", "callable") and "model" in fields)
    return {**fields, "options": rest | options}


def _preprocess(where: str, name: str, folder: Path, options: Mapping[str, Any]) -> str:
    """Check the function or the pickle that the key `preprocess` names."""
    if not pickles.is_pickle(name):
        return _function(where, name, folder)
    if not options.get("pickle"):
        raise _invalid(where, "may be a pickle only beside a whole module", name, "write 'module:function'")
    return _file(where, name, folder, None)


def _saved_objects(where: str, first: str, given: Mapping[str, Any], folder: Path) -> dict[str, Any]:
    """Check the files of an estimator or a whole module. Returns the option ``modules``, where pickles refer to some."""
    for key in ("then", "modules"):
        _check_names(where, key, given)
    modules = list(given.get("modules", ()))
    pieces = [first, *given.get("then", ())]
    if len(pieces) > 1 and not given.get("pickle") and (pickled := list(filter(pickles.is_pickle, pieces))):
        raise _invalid(where, _RUNS_CODE, pickled[0], f"if you trust them all, write {{joblib: {in_yaml(pieces)}}}")
    for name in pieces:
        _file(where, name, folder, None if given.get("pickle") else ".skops")
        if not is_uri(name) and not name.lower().endswith(".skops"):
            modules += pickles.own_modules(folder / Path(name).expanduser(), folder)
    return {"modules": list(dict.fromkeys(modules))} if modules else {}


def _check_names(where: str, key: str, given: Mapping[str, Any]) -> None:
    if not isinstance(names := given.get(key, []), list) or not all(isinstance(name, str) for name in names):
        raise _invalid(where, f"{key} must be a list of names", repr(names), f"write {key}: [NAME]")


def _hub_model(where: str, kind: str, value: str, folder: Path) -> dict[str, str]:
    """The field that names a folder, an exported graph, or a model on the hub."""
    if is_uri(value):
        raise _invalid(
            where, "must be a folder or a Hugging Face Hub name", value, "put the folder where every node can read it"
        )
    path = folder / Path(value).expanduser()
    if path.is_file() and path.suffix != ".onnx":
        saving = (
            'timm.models.save_for_hf(model, "FOLDER", safe_serialization=True)' if kind == "timm" else "save_pretrained"
        )
        raise _invalid(where, "must be a folder with the model's config", value, f"use the folder that {saving} writes")
    if path.exists() or value.startswith((".", "/", "~")):
        return {"weights": value}
    name = re.sub("^hf[-_]hub:", "", value)
    return {"model": f"timm/{name}" if kind == "timm" and "/" not in name else name}


def _hub_options(where: str, kind: str, model: str, given: Mapping[str, Any], folder: Path) -> dict[str, Any]:
    """The options that a kind of model of the hub implies."""
    if "head" in given:
        _refuse_setfit_head(f"{where}.head", str(given["head"]), folder)
        _file(f"{where}.head", str(given["head"]), folder, ".skops")
    elif setfit.is_setfit_folder(folder / Path(model).expanduser()):
        raise _invalid(where, "is a SetFit model, which needs its head", model, setfit.conversion_remedy(model, folder))
    elif kind in ("embeddings", "sentence-transformers"):
        remedy = 'save it with skops.io.dump(classifier, "head.skops"), and add `head: head.skops`'
        raise _invalid(where, "needs the classifier that was trained on the embeddings", remedy=remedy)
    return {"hypothesis": given.get("hypothesis", HYPOTHESIS)} if kind.startswith("zero") else {}


def _refuse_setfit_head(where: str, name: str, folder: Path) -> None:
    """Raise `InvalidInput` if a path names the head of a SetFit model, and that has not been converted."""
    path = folder / Path(name).expanduser()
    is_unconverted = path.name == setfit.PICKLED_HEAD or (path.name == setfit.HEAD and not path.exists())
    if is_unconverted and setfit.is_setfit_folder(path.parent):
        rule = "SetFit saves its head as a pickle, which can run arbitrary code when loaded"
        raise _invalid(where, rule, name, setfit.conversion_remedy(Path(name).parent.as_posix(), folder))


class OpenAIOptions(FrozenModel):
    """The options of a model behind OpenAI's protocol."""

    base_url: str = Field(pattern=r"^https?://[^/\s]+")
    model: str = Field(min_length=1)
    api_key_env: str | None = Field(default=None, pattern=r"^[A-Za-z_][A-Za-z0-9_]*$")
    system: str | None = None
    prompt: str = "{item}"
    """``{item}`` is the item, ``{classes}`` the names of the classes, ``{choices}`` a line for each with its letter."""
    classes: dict[str, str] | None = None
    """The model's word for each class, such as ``{card: "Yes", other: "No"}``; by default the class's name."""
    chat_template_kwargs: dict[str, Any] | None = None
    """Variables of the chat template, for vLLM and SGLang."""
    items_file: str | None = None
    """A JSON array of texts, relative to the pool file: then an item is a row number there, as for the runner ``table``."""
    max_tokens: PositiveCount | None = None
    temperature: NotNegative | None = 0.0
    """None leaves it to the endpoint, as for models that refuse it."""
    set: dict[str, Any] = Field(default_factory=dict)
    """Further fields of the request's body. They are sent even where the model refuses them."""
    drop: tuple[str, ...] = ()
    """Fields that are left out."""
    extra: dict[str, Any] = Field(default_factory=dict)
    """Like `set`, except that `temperature` and `max_tokens` are adapted if the model refuses them."""
    extract: str = "choice"
    """How a reply is read. The default is ``label`` in a short form, and with `classes`, `serve` or a log."""
    pattern: str | None = None
    normalise: str = "none"
    letters: bool = False
    """True where replies give a letter instead of a class; see `coe.io.llm.reply_classes.class_reader`."""
    timeout_s: Positive = 60.0
    """Time limit for an item, all attempts together."""
    retries: Count = 2
    max_concurrency: PositiveCount = 16
    """Requests in flight at once, of all batches together."""
    count_tokens: bool = True
    """False for an endpoint that does not report tokens; then prices can only be by the call."""

    @field_validator("classes", mode="before")
    @classmethod
    def _spell_classes(cls, given: object) -> object:
        if not isinstance(given, dict):
            return given
        if any(isinstance(word, bool) for word in given.values()):
            raise ValueError('must have quotes around "Yes", "No", "true" and "false", which YAML reads as booleans')
        return {spelled(name): str(word) for name, word in given.items()}


def _language_model(where: str, provider: str, model: str, rest: Mapping[str, Any]) -> dict[str, Any]:
    """The options of a model behind OpenAI's protocol. By default the key is in the variable that the provider's client uses."""
    names = {"at": "base_url", "key": "api_key_env"}
    known = [*names, "load", *(name for name in OpenAIOptions.model_fields if name not in ("model", *names.values()))]
    _refuse_unknown(where, rest, known, False)
    address = str(rest.get("at", ADDRESSES[provider]))
    key = rest.get("key", f"{provider.upper()}_API_KEY" if "at" not in rest and address.startswith("https") else None)
    if key is not None:
        _check_variable(f"{where}.key", key)
    others = {
        name: value for name, value in rest.items() if name not in (*names, "load")
    }  # `load` is part of the price
    return {"model": model, "base_url": address, "api_key_env": key, "prompt": PROMPT, **others}


def _served_fields(where: str, form: Mapping[str, Any], folder: Path) -> dict[str, Any]:
    """The fields of a language model whose server `coe` starts."""
    if prices := [key for key in form if key.startswith("usd_")]:
        remedy = "remove it, and state your own prices under `machines`"
        raise _invalid(f"{where}.{prices[0]}", "does not apply, because the server's nodes are billed", remedy=remedy)

    of_server = server_options(where, form, folder)
    of_requests = [
        name for name in OpenAIOptions.model_fields if name not in ("model", "base_url", "api_key_env", "items_file")
    ]
    _refuse_unknown(where, form, [*SERVER_KEYS, "openai", *of_requests, *_COMMON_KEYS, "options"], False)

    options = {"prompt": PROMPT} | {key: form[key] for key in of_requests if key in form}
    options |= dict(form.get("options") or {}) | of_server
    return {**{key: form[key] for key in _COMMON_KEYS if key in form}, "runner": "server", "options": options}


def _deployment_fields(where: str, form: Mapping[str, Any], folder: Path) -> dict[str, Any]:
    """The fields of a Ray Serve deployment."""
    options = deployment_options(where, form, _COMMON_KEYS)
    fields = {key: form[key] for key in _COMMON_KEYS if key in form}

    if "bound" in options:
        _file(f"{where}.bound", options["bound"], folder, ".pkl")
    if pickles.is_pickle(options.get("call", "")):
        _file(f"{where}.call", options["call"], folder, None)
    elif "call" in options:
        fields["model"] = _function(f"{where}.call", options["call"], folder)
    return {**fields, "runner": "deployment", "options": options}


def _check_variable(where: str, key: object) -> None:
    """Refuse anything that is no name of an environment variable, without repeating it, since it may be a secret."""
    if not isinstance(key, str) or not _VARIABLE.fullmatch(key):
        remedy = "put the API key in an environment variable, and write its name here: OPENAI_API_KEY"
        raise _invalid(where, "must name the environment variable that contains the API key", remedy=remedy)


def _refuse_unknown(where: str, rest: Mapping[str, Any], known: tuple[str, ...] | list[str], is_code: bool) -> None:
    for key in rest:
        if key not in known:
            near = similar_names(key, [*known, "weights", "threshold", "score", "columns", "description", "options"])
            hint = (
                f"did you mean {near[0]}?" if near else f"valid keys: {', '.join([*known, 'options', 'description'])}"
            )
            remedy = f"arguments for your own code go under options: {{{key}: ...}}" if is_code and not near else hint
            raise _invalid(f"{where}.{key}", "is not a valid key for this model type", remedy=remedy)


def _weights(where: str, path: str, folder: Path, runner: str) -> str:
    """The path of a torch module's file, or of the file or folder that a function reads."""
    place = folder / Path(path).expanduser()
    if is_uri(path) or not place.is_dir():
        is_any = runner != "torch" or path.lower().endswith(TORCH_FILES)
        return _file(where, path, folder, None if is_any else ".safetensors")
    if runner == "torch":
        remedy = (
            f'give the path of the file in it; or load the folder in a function: {{function: "mymodels:predict", '
            f"weights: {flow_yaml(path)}}}"
        )
        raise _invalid(where, "must be a .safetensors file", f"the folder {path}", remedy)
    if folder.resolve().is_relative_to(place.resolve()):
        raise _invalid(where, "must not contain coe.yaml itself", path, "move the model's files into a separate folder")
    if not any(entry.is_file() for entry in place.rglob("*")):
        raise _invalid(where, "must contain the model's files", f"the empty folder {path}")
    return path


def _file(where: str, path: str, folder: Path, ending: str | None) -> str:
    """The path, after checking that the file exists and has this ending, if one is given."""
    found = PurePosixPath(path).suffix.lower()
    if ending is not None and found != ending:
        if found.lstrip(".") in REFUSED:
            raise _file_refusal(where, path, folder)
        raise _invalid(where, f"must be a {ending} file", path, FORMS)
    if is_uri(path):
        check_scheme(path, where)
    elif not (folder / Path(path).expanduser()).is_file():
        near = similar_names(path, (p.name for p in folder.iterdir()), cutoff=0.8) if folder.is_dir() else []
        remedy = f"did you mean {near[0]}?" if near else f"paths are relative to {folder.resolve()}"
        if (folder / Path(path).expanduser()).is_dir():
            remedy = "this is a folder: give the path of the model file in it"
        raise _invalid(where, "must be an existing file", path, remedy)
    return path


def _function(where: str, path: str, folder: Path) -> str:
    """The import path, after checking that its module exists; the module is not imported."""
    if not _FUNCTION_PATH.fullmatch(path):
        ending = PurePosixPath(path).suffix.lower()
        if ending.lstrip(".") in REFUSED:
            raise _file_refusal(where, path, folder)
        raise _invalid(
            where,
            "must be a function in the form 'module:function'",
            f"'{path}'",
            "quote it, because it contains a colon",
        )
    package = path.partition(":")[0].partition(".")[0]
    if PathFinder.find_spec(package, [str(folder.resolve()), *sys.path]) is None:
        raise _invalid(where, f"there is no module {package}", f"'{path}'", f"put {package}.py in {folder.resolve()}")
    return path


def _invalid(where: str, rule: str, found: str = "", remedy: str = "") -> InvalidInput:
    return InvalidInput(Problem(where, rule, found, remedy))
