"""Short forms of models: what each stands for, and what is said about those that are wrong."""

from __future__ import annotations

import pickle
import re
from pathlib import Path
from typing import Any

import pytest
import yaml

from coe.errors import InvalidInput
from coe.members.base import RUNNERS
from coe.members.shorthand import ADDRESSES, OPTIONS, REFUSED, member_from
from coe.types import Member
from coe.types.pool import RUNNERS_ALSO_CALLED


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    for name in (
        "ridge.skops",
        "trees.onnx",
        "t.ubj",
        "t.json",
        "t.txt",
        "t.cbm",
        "t.bst",
        "small.safetensors",
        "said.npz",
        "old.pkl",
        "small.pt",
    ):
        (tmp_path / name).touch()
    (tmp_path / "nets.py").write_text("raise SystemExit('forms are read without running anybody\\'s code')\n")
    (tmp_path / "bert").mkdir()
    return tmp_path


CHAT = {"model": "gpt-4o-mini", "base_url": ADDRESSES["openai"], "api_key_env": "OPENAI_API_KEY"}


@pytest.mark.parametrize(
    ("form", "fields"),
    [
        ("ridge.skops", {"runner": "sklearn", "weights": "ridge.skops"}),
        ({"sklearn": "ridge.skops"}, {"runner": "sklearn", "weights": "ridge.skops"}),
        ({"Scikit-Learn": "ridge.skops"}, {"runner": "sklearn", "weights": "ridge.skops"}),
        ({"xgboost": "ridge.skops"}, {"runner": "sklearn", "weights": "ridge.skops"}),
        ({"runner": "lightgbm", "weights": "ridge.skops"}, {"runner": "sklearn", "weights": "ridge.skops"}),
        ("t.ubj", {"runner": "xgboost", "weights": "t.ubj"}),
        ("t.json", {"runner": "xgboost", "weights": "t.json"}),
        ("t.txt", {"runner": "lightgbm", "weights": "t.txt"}),
        ({"lightgbm": "t.bst"}, {"runner": "lightgbm", "weights": "t.bst"}),
        ({"catboost": "t.cbm", "gaps": "none"}, {"runner": "catboost", "weights": "t.cbm", "options": {"gaps": "none"}}),
        ("trees.onnx", {"runner": "onnx", "weights": "trees.onnx"}),
        (
            {"onnxruntime": "trees.onnx", "output": "logits"},
            {"runner": "onnx", "weights": "trees.onnx", "options": {"output": "logits"}},
        ),
        (
            {"torch": "nets:small", "weights": "small.safetensors", "options": {"width": 8}, "description": "a net"},
            {
                "runner": "torch",
                "model": "nets:small",
                "weights": "small.safetensors",
                "options": {"width": 8},
                "description": "a net",
            },
        ),
        ("s3://bucket/ridge.skops", {"runner": "sklearn", "weights": "s3://bucket/ridge.skops"}),
        ("https://models/trees.onnx", {"runner": "onnx", "weights": "https://models/trees.onnx"}),
        (
            {"torch": "nets:small", "weights": "hf://org/name/small.safetensors"},
            {"runner": "torch", "model": "nets:small", "weights": "hf://org/name/small.safetensors"},
        ),
        ("nets:predict", {"runner": "callable", "model": "nets:predict"}),
        ({"function": "nets:predict"}, {"runner": "callable", "model": "nets:predict"}),
        ("bert", {"runner": "transformers", "weights": "bert"}),
        ({"hf": "org/name"}, {"runner": "transformers", "model": "org/name"}),
        ("http://h:8000/v2/models/m", {"runner": "endpoint", "options": {"url": "http://h:8000/v2/models/m"}}),
        ({"triton": "http://h:8000/v2/models/m"}, {"runner": "endpoint", "options": {"url": "http://h:8000/v2/models/m"}}),
        ("said.npz", {"runner": "table", "options": {"predictions": "said.npz"}}),
        ({"runner": "pytorch", "model": "nets:small"}, {"runner": "torch", "model": "nets:small"}),
    ],
)  # fmt: skip
def test_a_short_form_stands_for_a_member(form: Any, fields: dict[str, Any], folder: Path) -> None:
    assert member_from("m", form, folder) == Member(name="m", **fields)


@pytest.mark.parametrize(
    ("form", "options"),
    [
        ({"openai": "gpt-4o-mini", "key": "OPENAI_API_KEY"}, CHAT),
        ({"openai": "gpt-4o-mini", "usd_per_hour": 0.8}, CHAT),
        (
            {"openai": "llama", "at": "http://vllm:8000/v1", "max_tokens": 9},
            {"model": "llama", "base_url": "http://vllm:8000/v1", "api_key_env": None, "max_tokens": 9},
        ),
        ({"ollama": "llama"}, {"base_url": "http://localhost:11434/v1", "api_key_env": None}),
        ({"anthropic": "claude"}, {"base_url": "https://api.anthropic.com/v1", "api_key_env": "ANTHROPIC_API_KEY"}),
    ],
)
def test_a_language_model_says_where_it_is_and_which_variable_has_the_key(
    form: dict[str, Any], options: dict[str, Any], folder: Path
) -> None:
    member = member_from("m", form, folder)
    assert member.runner == "openai"
    assert options.items() <= member.options.items()


@pytest.mark.parametrize(
    ("form", "message"),
    [
        ("old.pkl", r'is a pickle.*got old.pkl.*skops.io.dump\(model, "old.skops"\)\nthen write old.skops'),
        ({"sklearn": "old.pkl"}, "models.m.sklearn: is a pickle"),
        ({"xgboost": "old.pkl"}, "models.m.xgboost: is a pickle"),
        ("old.pkl.gz", r"is a pickle.*write \{joblib: old.pkl.gz\}"),
        ({"sklearn": ["ridge.skops", "old.pkl"]}, "is a pickle"),
        ("small.pt", r'save_file\(model.state_dict\(\), "small.safetensors"\)'),
        ({"torch": "small.pt"}, "models.m.torch: is a pickle.*save_file"),
        ({"torch": "nets:small", "weights": "old.pkl"}, "models.m.weights: is a pickle"),
        (
            "small.safetensors",
            "without the model's code.*torch: 'module:function_that_builds_it', weights: small.safetensors",
        ),
        ("net.keras", r'model.export\("net.onnx", format="onnx"\)'),
        (
            "t.bst",
            r"does not identify the library that saved it, got t.bst; write \{xgboost: t.bst\}, \{lightgbm: t.bst\}",
        ),
        ({"model": "t.bst"}, "does not identify the library that saved it, got t.bst"),
        ({"model": "old.pkl"}, r"is a pickle.*write \{joblib: old.pkl\}"),
        ({"Model": 3}, "'Model' is not a model type; write a file"),
        ("llama.gguf", "start it with Ollama"),
        ("gone.skops", "must be an existing file, got gone.skops; paths are relative to"),
        ("ftp://h/ridge.skops", "has an unsupported URI scheme, got ftp://h/ridge.skops; supported: file://"),
        ("https://h/old.pkl", "is a pickle"),
        ({"transformers": "s3://bucket/bert"}, "must be a folder or a Hugging Face Hub name"),
        ("gone:predict", "there is no module gone.*put gone.py in"),
        ("http://h:8000", "must identify a model.*write http://h:8000/v2/models/NAME"),
        ("gpt-4o", "the model type cannot be inferred from this name.*openai: gpt-5.4-mini"),
        ({"sklern": "ridge.skops"}, "'sklern' is not a known model type, got ridge.skops; did you mean sklearn"),
        ({"sklearn": "ridge.skops", "onnx": "trees.onnx"}, "must have exactly one model type, got sklearn and onnx"),
        ({"sklearn": 3}, "models.m.sklearn: must name the model, got 3"),
        ({"onnx": "trees.onnx", "outputt": "x"}, "models.m.outputt: is not a valid key .*did you mean output"),
        ({"torch": "nets:small", "weigths": "x"}, "models.m.weigths: .*did you mean weights"),
        ({"torch": "nets:small", "width": 8}, "arguments for your own code go under options"),
        (
            {"runner": "onnx", "weight": "x"},
            "models.m.weight: extra inputs are not permitted.*valid keys: name, runner",
        ),
        (7, "is not a valid model entry, got 7; write a file"),
    ],
)
def test_a_wrong_form_is_refused_with_the_remedy(form: Any, message: str, folder: Path) -> None:
    with pytest.raises(InvalidInput, match=rf"(?s)^coe.yaml: .*{message}"):
        member_from("m", form, folder)


@pytest.mark.parametrize(
    ("form", "message"),
    [
        ({"openai": "gpt-4o", "key": "sk-hidden"}, "must name the environment variable"),
        ({"openai": "gpt-4o", "api_key": "sk-hidden"}, "m.api_key: is not a valid key for this model"),
        ({"openai": "gpt-4o", "at": "https://me:hidden@host/v1"}, "base_url contains a secret"),
        ({"runner": "openai", "key": "sk-hidden"}, "m.key: extra inputs are not permitted"),
    ],
)
def test_a_key_in_the_file_is_refused_and_not_repeated(form: Any, message: str, folder: Path) -> None:
    with pytest.raises(InvalidInput, match=message) as caught:
        member_from("m", form, folder)
    assert "hidden" not in str(caught.value)


def test_every_runner_has_a_short_form_and_no_kind_is_both_run_and_refused() -> None:
    with_short_form = {*OPTIONS, "openai", "deployment"}
    assert with_short_form == set(RUNNERS) - {"encoder", "overlap", "server"} == set(RUNNERS_ALSO_CALLED)
    others = {name for names in RUNNERS_ALSO_CALLED.values() for name in names}
    assert not set(REFUSED) & (set(RUNNERS) | others | set(ADDRESSES))


@pytest.mark.parametrize(
    ("form", "runner"),
    [
        ({"model": "ridge.skops"}, "sklearn"),
        ({"columns": ["age"], "file": "trees.onnx"}, "onnx"),
        ({"path": "t.cbm"}, "catboost"),
        ({"weights": "t.ubj"}, "xgboost"),
        ({"model": "bert"}, "transformers"),
        ({"model": "nets:small"}, "callable"),
        ({"model": "nets:small", "weights": "small.safetensors"}, "torch"),
        ({"url": "http://h:8000/v2/models/churn"}, "endpoint"),
    ],
)
def test_an_entry_without_a_type_gets_the_key_that_fits_its_model(form, runner, folder):
    with pytest.raises(InvalidInput, match="is not a model type") as caught:
        member_from("m", form, folder)

    line, old_key = re.search(r"write `(.*)` instead of `(.*)`", str(caught.value)).groups()
    corrected = {key: value for key, value in form.items() if key != old_key} | yaml.safe_load(line)

    assert member_from("m", corrected, folder).runner == runner


@pytest.mark.parametrize("form", ["m.model", {"model": "m.model"}, {"sklearn": "m.model"}])
def test_a_pickle_with_the_extension_of_a_booster_is_refused_as_a_pickle(form, folder):
    (folder / "m.model").write_bytes(pickle.dumps({}))

    with pytest.raises(InvalidInput, match=r"is a pickle.*write \{joblib: m.model\}"):
        member_from("m", form, folder)

    assert member_from("m", {"joblib": "m.model"}, folder).runner == "sklearn"


@pytest.mark.parametrize(
    ("form", "default"),
    [
        ({"transformers": "bert", "prompt": "{item}"}, {"decoding": "greedy"}),
        ({"hf": "bert", "options": {"prompt": "{item}"}}, {"decoding": "greedy"}),
        ({"peft": "bert", "prompt": "{item}", "decoding": None}, {"decoding": "greedy"}),
        ({"openai": "gpt-4o-mini"}, {"extract": "label"}),
        ({"Anthropic": "claude-haiku-4-5", "prompt": "{item}"}, {"extract": "label"}),
    ],
)
def test_an_omitted_key_gives_the_same_member_as_its_default(folder: Path, form: Any, default: Any) -> None:
    assert member_from("m", form, folder) == member_from("m", form | default, folder)


@pytest.mark.parametrize(
    ("form", "options"),
    [
        ({"transformers": "bert"}, {}),
        ({"transformers": "bert", "prompt": "{item}", "decoding": "likelihood"}, {"decoding": "likelihood"}),
        ({"openai": "gpt-4o-mini", "extract": "choice"}, {"extract": "choice"}),
        ({"openai": "gpt-4o-mini", "letters": True}, {}),
        ({"openai": "gpt-4o-mini", "options": {"pattern": "(a)"}}, {}),
        ({"openai": "gpt-4o-mini", "classes": {"a": "Yes"}}, {}),
        ({"serve": "vllm serve qwen --port {port}", "openai": "qwen"}, {}),
        ({"runner": "transformers", "weights": "bert", "options": {"prompt": "{item}"}}, {}),
    ],
)
def test_other_entries_get_no_default_that_would_change_their_fingerprint(
    folder: Path, form: Any, options: Any
) -> None:
    given = member_from("m", form, folder).options

    assert {key: given[key] for key in ("decoding", "extract") if key in given} == options
