"""The kinds of models in memory. Each can write itself to a project, and compare itself with what loads from there."""

from __future__ import annotations

import copy
import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import cached_property
from inspect import Signature
from pathlib import Path
from typing import Any, Protocol

import numpy as np
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem
from coe.io.data.labels import pool_classes
from coe.io.data.saving import trees_as_file
from coe.members import code_pickles
from coe.members.base import Batch, Checked
from coe.members.predict import answered
from coe.members.runners.function_runner import CallableRunner
from coe.members.scores import score_cut
from coe.types import BoolArray, Member, Pool

Entry = str | dict[str, Any]
"""A model's entry in `coe.yaml`."""
Preprocess = Callable[[Any], Any]

TOLERANCE = 0.02
"""The largest difference between equal outputs, which allows for other devices and for float16."""
_PIPELINE_KINDS = {
    "text-classification": "transformers",
    "sentiment-analysis": "transformers",
    "image-classification": "transformers",
    "zero-shot-classification": "zero-shot",
}


class ModelObject(Protocol):
    """A model in memory."""

    compared_rows: int

    def write(self, project: Path, stem: str, x: Any) -> Entry:
        """Write files whose paths in a project start with `stem`, for inputs like `x`."""

    def agrees_with(self, runner: Checked, pool: Pool, batch: Batch, x: Any) -> BoolArray:
        """Return for each row whether the loaded model's output for `batch` equals this model's for the user's `x`."""


def model_object(name: str, model: Any, preprocess: Preprocess | None, *, has_threshold: bool = False) -> ModelObject:
    """Wrap a user's model according to its kind, or raise `InvalidInput`."""
    if is_torch_module(model):
        return TorchModule(model, preprocess)
    if _inherits(model, "transformers", "Pipeline"):
        if model.task not in _PIPELINE_KINDS:
            raise InvalidInput(Problem(f"models.{name}", f"must be one of {', '.join(_PIPELINE_KINDS)}", model.task))
        return HubPipeline(model)
    if hasattr(model, "fit") and hasattr(model, "classes_"):
        return Estimator(model, includes_modules=True)
    if has_threshold and _is_regressor(model):
        return Regressor(model, name)
    if callable(model) and not isinstance(model, type):
        return Function(model)

    rule = "must be a torch module, a fitted classifier, a Hugging Face pipeline, a function, or an entry of coe.yaml"
    remedy = "fit it first" if hasattr(model, "fit") else "wrap it in a function that maps a batch to probabilities"
    if _is_regressor(model):
        remedy = "for a regression, pass the output from which you act, such as threshold=4.5"
    raise InvalidInput(Problem(f"models.{name}", rule, type(model).__name__, remedy))


def is_torch_module(model: Any) -> bool:
    """Return whether an object is a `torch.nn.Module` or an exported program, without importing torch."""
    return _inherits(model, "torch", "Module") or _inherits(model, "torch", "ExportedProgram")


def may_return_score(model: Any) -> bool:
    """Return whether an object is a torch module, a function or a regressor."""
    is_classifier = hasattr(model, "classes_") or _inherits(model, "transformers", "Pipeline")
    return is_torch_module(model) or _is_regressor(model) or (callable(model) and not is_classifier)


def _is_regressor(model: Any) -> bool:
    return _inherits(model, "sklearn", "RegressorMixin") or (
        hasattr(model, "steps") and hasattr(model, "fit") and _is_regressor(model.steps[-1][1])
    )


@dataclass
class TorchModule:
    """A torch module or an exported program. The user's object is never changed."""

    model: Any
    preprocess: Preprocess | None
    compared_rows: int = 32

    @cached_property
    def module(self) -> Any:
        """The module inside the user's object."""
        from coe.project.objects.torch_copies import unwrapped

        return self.model.module() if self._is_program else unwrapped(self.model)

    @property
    def signature(self) -> Signature:
        """The parameters of the module."""
        from coe.members.runners.torch_calls import forward_signature

        return forward_signature(self.module)

    @property
    def _is_program(self) -> bool:
        return _inherits(self.model, "torch", "ExportedProgram")

    def write(self, project: Path, stem: str, x: Any) -> Entry:
        entry: dict[str, Any] = {"pickle": self._write_module(project, stem, x)}
        if (precision := str(self._first_weight().dtype).removeprefix("torch.")) != "float32":
            entry["precision"] = "float32" if precision == "float64" else precision
        if self.preprocess is not None:
            entry["preprocess"] = _write_pickle(self.preprocess, project, f"{stem}.preprocess", x)
        return entry

    def _write_module(self, project: Path, stem: str, x: Any) -> str:
        """Write the module in the format of its kind, and return the file's name."""
        import torch

        from coe.members.runners.torch_calls import is_exported
        from coe.project.objects.torch_copies import inference_copy

        if is_exported(self.module):
            from coe.project.objects.torch_programs import write_program

            write_program(self.model if self._is_program else self.module, project / f"{stem}.pt2", x)
            return f"{stem}.pt2"

        module = inference_copy(self.module)
        if isinstance(module, torch.jit.ScriptModule):
            module.save(project / f"{stem}.pt")
        else:
            saved = code_pickles.prepare(module, x)
            torch.save(saved, project / f"{stem}.pt", pickle_module=code_pickles, pickle_protocol=4)
        return f"{stem}.pt"

    def agrees_with(self, runner: Checked, pool: Pool, batch: Batch, x: Any) -> BoolArray:
        import torch

        from coe.members.runners import torch_calls, torch_files
        from coe.members.runners.torch_runner import TorchRunner
        from coe.project.objects.torch_copies import evaluation_copy

        assert isinstance(runner.inner, TorchRunner)
        loaded = runner.inner.logits(runner.inputs(batch))

        weight = self._first_weight()
        inputs = self._inputs(x, pool, as_floats=runner.inner.casts_integers)
        inputs = torch_calls.to_device(inputs, weight.device, weight.dtype)

        is_exported = torch_calls.is_exported(self.module)
        original = torch_files.for_inference(self.module, "") if is_exported else evaluation_copy(self.module)
        with torch.no_grad():
            logits = torch_calls.batch_logits(original, inputs, len(batch))
        return _rows_are_close(loaded, logits.float().cpu().numpy())

    def _inputs(self, x: Any, pool: Pool, *, as_floats: bool) -> Any:
        """Return the module's input for some of the user's rows."""
        import torch

        from coe.members.runners.torch_calls import as_arguments, call_preprocess, map_leaves

        inputs = np.asarray(x, np.float32) if pool.is_record and self.preprocess is None else _plain_items(x, pool)
        if pool.is_text:
            inputs = inputs[:, 0].tolist()
        elif pool.tensors:
            inputs = map_leaves(torch.tensor, inputs)
        elif isinstance(inputs, np.ndarray):
            inputs = torch.tensor(inputs.astype(np.float32) if as_floats else inputs)

        if self.preprocess is not None:
            return call_preprocess(self.preprocess, inputs)
        return as_arguments(inputs, self.signature) if pool.tensors else inputs

    def _first_weight(self) -> Any:
        import torch

        return next((weight for weight in self.module.parameters() if weight.is_floating_point()), torch.zeros(()))


@dataclass
class Estimator:
    """A fitted classifier with scikit-learn's interface. It is pickled only if it contains the user's code.

    Attributes:
        estimator: The classifier.
        includes_modules: Whether the code of modules that are not installed is saved too, like that of a notebook.
    """

    estimator: Any
    includes_modules: bool = False
    compared_rows: int = 1000

    def write(self, project: Path, stem: str, x: Any) -> Entry:
        from coe.members.runners.sklearn_runner import save_estimator, saving_with_categories

        if saving_with_categories(self.estimator):
            file_name, entry, content = trees_as_file(self.estimator, x, stem)
            (project / file_name).write_bytes(content)
            return entry

        file_name = f"{stem}.skops"
        custom_code = save_estimator(self.estimator, project / file_name)
        if any(map(self._must_include, custom_code)):
            (project / file_name).unlink()
            return {"joblib": _write_pickle(self.estimator, project, stem, x)}
        return {"sklearn": file_name, "trusted": custom_code} if custom_code else file_name

    def rewrite(self, project: Path, stem: str, x: Any, earlier: Member) -> bool:
        """Write the file that an earlier `write` chose, if its format can hold the estimator.

        Returns:
            Whether the earlier entry then loads this estimator.
        """
        from coe.members.runners.sklearn_runner import save_estimator, saving_with_categories

        if earlier.weights == f"{stem}.pkl":
            _write_pickle(self.estimator, project, stem, x)
            return True
        if earlier.weights != f"{stem}.skops" or saving_with_categories(self.estimator):
            return False

        custom_code = save_estimator(self.estimator, project / earlier.weights)
        return set(custom_code) <= set(earlier.options.get("trusted", ()))

    def agrees_with(self, runner: Checked, pool: Pool, batch: Batch, x: Any) -> BoolArray:
        from coe.members.runners.one_answer import places_in

        reply = runner.ask(batch)
        classes = self.estimator.classes_
        indices = pool_classes(list(classes), pool, "estimator")[
            places_in(classes, self.estimator.predict(x), "estimator")
        ]
        return np.asarray(answered(reply.probs, reply.answers) == indices)

    def _must_include(self, import_path: str) -> bool:
        module, _, name = import_path.rpartition(".")
        if module == "__main__" or not hasattr(sys.modules.get(module), name):
            return True
        return self.includes_modules and code_pickles.is_local_module(module)


@dataclass
class Regressor:
    """A fitted regressor with scikit-learn's interface, whose entry gets a threshold.

    Attributes:
        estimator: The regressor.
        name: Its name in the project.
    """

    estimator: Any
    name: str
    compared_rows: int = 1000

    def write(self, project: Path, stem: str, x: Any) -> Entry:
        from coe.members.runners.sklearn_runner import saving_with_categories

        if saving_with_categories(self.estimator):
            return {"joblib": _write_pickle(self.estimator, project, stem, x)}

        entry = Estimator(self.estimator, includes_modules=True).write(project, stem, x)
        return {"sklearn": entry} if isinstance(entry, str) else entry

    def agrees_with(self, runner: Checked, pool: Pool, batch: Batch, x: Any) -> BoolArray:
        cut = score_cut(pool.member(self.name), pool)
        assert cut is not None

        reply = runner.ask(batch)
        return np.asarray(answered(reply.probs, reply.answers) == cut.answers(self.estimator.predict(x)))


@dataclass
class Function:
    """A function from a batch to probabilities or class names."""

    function: Callable[[Any], Any]
    compared_rows: int = 32

    def write(self, project: Path, stem: str, x: Any) -> Entry:
        return {"function": _write_pickle(self.function, project, stem, x), "pickle": True}

    def agrees_with(self, runner: Checked, pool: Pool, batch: Batch, x: Any) -> BoolArray:
        assert isinstance(runner.inner, CallableRunner)
        loaded = runner.inner.predict(runner.inputs(batch))

        items = batch if pool.is_pixels else _plain_items(x, pool)
        return _rows_are_close(loaded, runner.inner.to_probabilities(self.function(items), len(batch)))


@dataclass
class HubPipeline:
    """A Hugging Face pipeline, which is saved with its weights."""

    pipeline: Any
    compared_rows: int = 8

    def write(self, project: Path, stem: str, x: Any) -> Entry:
        del x
        self._self_contained().save_pretrained(project / stem)
        return {_PIPELINE_KINDS[self.pipeline.task]: stem}

    def _self_contained(self) -> Any:
        """Return the pipeline with its adapter merged, if the adapter's base model is not on the Hub."""
        from coe.project.objects.torch_copies import can_merge_adapters, inference_copy

        model = self.pipeline.model
        if not can_merge_adapters(model) or not Path(model.active_peft_config.base_model_name_or_path or "").exists():
            return self.pipeline

        pipeline = copy.copy(self.pipeline)
        pipeline.model = inference_copy(model)
        return pipeline

    def agrees_with(self, runner: Checked, pool: Pool, batch: Batch, x: Any) -> BoolArray:
        loaded = runner.inner.predict(runner.inputs(batch))

        items = _plain_items(x, pool)
        items = items[:, 0].tolist() if isinstance(items, np.ndarray) else items
        if _PIPELINE_KINDS[self.pipeline.task] == "zero-shot":
            results = self.pipeline(items, candidate_labels=list(pool.labels or pool.classes))
        else:
            results = self.pipeline(items, **({"truncation": True} if pool.is_text else {}))
        return _rows_are_close(loaded.max(axis=1), np.array([_top_score(result) for result in results]))


def _top_score(result: Any) -> float:
    if isinstance(result, Mapping):
        return float(max(result["scores"]) if "scores" in result else result["score"])
    return max(map(_top_score, result))


def _plain_items(x: Any, pool: Pool) -> Any:
    """Return a user's inputs in the form that the project's functions receive."""
    if pool.tensors:
        return x
    if pool.is_picture:
        return [image.convert("RGB") for image in x]
    if pool.is_record:
        return x.astype(object).where(x.notna(), None).to_dict("records")
    return np.asarray(x, np.str_).reshape(-1, 1) if pool.is_text else np.asarray(x, pool.input_dtype)


def _rows_are_close(loaded: NDArray[Any], expected: NDArray[Any]) -> BoolArray:
    is_close = np.isclose(loaded, expected, rtol=TOLERANCE, atol=TOLERANCE)
    return np.asarray(is_close.reshape(len(loaded), -1).all(axis=1))


def _write_pickle(value: Any, project: Path, stem: str, x: Any) -> str:
    (project / f"{stem}.pkl").write_bytes(code_pickles.dumps(code_pickles.prepare(value, x)))
    return f"{stem}.pkl"


def _inherits(model: Any, package: str, class_name: str) -> bool:
    return any(
        base.__name__ == class_name and base.__module__.startswith(f"{package}.") for base in type(model).__mro__
    )
