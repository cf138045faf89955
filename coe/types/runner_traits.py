"""What each runner can do: where it runs, what it reads, and how it is checked and installed.

Code outside `coe.members` reads `Member.traits` instead of comparing a runner's name, so a new runner needs only a row
in `TRAITS`. Reading traits imports no model library and none of the user's code.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Literal, get_args

from pydantic import StrictBool

from coe.types.base import FrozenModel
from coe.types.variants import WrittenEngine

DeviceUse = Literal["cpu", "gpu", "unknown"]


@dataclass(frozen=True, kw_only=True)
class RunnerTraits:
    """The capabilities of a runner."""

    # --- Where it runs ------------------------------------------------------------------------------------------------

    host: Literal["replica", "api", "server", "endpoint", "deployment", "recording"] = "replica"
    """What computes the outputs."""
    device: DeviceUse = "unknown"
    """With `gpu`, it uses the GPU that it is placed on. With `unknown`, a GPU needs a measured or stated timing."""
    needs_warm_up: bool = True
    """Whether its first call is slow, and a trial call is free."""
    has_precision: bool = False
    """Whether it accepts the key `precision`."""
    engines: tuple[WrittenEngine, ...] = ()
    """The values that it accepts for the key `engine`."""

    # --- What it loads ------------------------------------------------------------------------------------------------

    loads_hub_model: bool = False
    """Whether the model has Hugging Face's format, with a configuration and a tokenizer or image processor."""
    loads_torch_module: bool = False
    loads_onnx_graph: bool = False
    loads_estimator: bool = False
    """Whether the model is a scikit-learn estimator, whose file may name other types to trust."""
    loads_student_encoder: bool = False
    calls_function: bool = False
    is_custom: bool = False

    # --- What it reads and returns ------------------------------------------------------------------------------------

    reads_records: bool = False
    """Whether it takes a table's rows with their own types, instead of numbers."""
    reads_integers: bool = False
    reads_image_files: bool = False
    """Whether it takes images of any size, as the bytes of their files."""
    decodes_images: bool = False
    """Whether `coe` decodes them for it, so that the key `preprocessing` applies."""
    has_token_limit: bool = False
    can_score: bool = False
    """Whether its model may return one score per item."""
    can_multi_label: bool = False
    has_classes_option: bool = True
    """Whether the option `classes` names the model's outputs."""

    # --- How it is checked and installed ------------------------------------------------------------------------------

    has_library_answers: bool = False
    """Whether its answers can be compared with its library's own `predict`."""
    is_self_contained: bool = False
    """Whether it reads only files that its fingerprint covers, unless an option lets it run code."""
    may_be_quantized: bool = False
    extra: str | None = None
    """The extra of `coe` that installs its packages."""
    libraries: tuple[str, ...] = ()
    """The packages whose versions affect its speed."""

    @property
    def uses_gpu(self) -> bool:
        """Whether its time on GPUs is estimated."""
        return self.device == "gpu"

    @property
    def is_api(self) -> bool:
        """Whether it calls a chat API. Its option `model` is then its name in the price list."""
        return self.host == "api"

    @property
    def is_server(self) -> bool:
        """Whether `coe` starts a language model's server for it."""
        return self.host == "server"

    @property
    def is_deployment(self) -> bool:
        """Whether it calls a Ray Serve deployment, which is billed by its replicas."""
        return self.host == "deployment"

    @property
    def is_recording(self) -> bool:
        """Whether it replays stored predictions."""
        return self.host == "recording"

    @property
    def is_local(self) -> bool:
        """Whether the runner's own process computes the outputs."""
        return self.host == "replica"

    @property
    def is_remote(self) -> bool:
        """Whether another process computes them."""
        return not self.is_local and not self.is_recording

    @property
    def is_chat(self) -> bool:
        """Whether it sends chat completions, and reads the class from the reply."""
        return self.is_api or self.is_server

    @property
    def needs_approval(self) -> bool:
        """Whether the user must approve its calls, so that stored answers are not verified by further calls."""
        return self.is_api or self.is_deployment

    @property
    def has_own_timer(self) -> bool:
        """Whether it is timed through its server or its handle, and not by the profiler."""
        return self.is_server or self.is_deployment

    @property
    def is_user_code(self) -> bool:
        """Whether the user's code loads the model and moves it to a device."""
        return self.calls_function or self.is_custom

    @property
    def is_network(self) -> bool:
        """Whether `coe` loads the model into torch or ONNX Runtime."""
        return self.loads_hub_model or self.loads_torch_module or self.loads_onnx_graph


_CLASSICAL = RunnerTraits(
    device="cpu", reads_records=True, can_score=True, has_library_answers=True, is_self_contained=True
)
_NETWORK = RunnerTraits(device="gpu", reads_image_files=True, decodes_images=True, can_score=True, can_multi_label=True)
_READS_ANYTHING = RunnerTraits(reads_records=True, reads_integers=True, reads_image_files=True)

TRAITS = {
    "sklearn": replace(
        _CLASSICAL, loads_estimator=True, can_multi_label=True, extra="sklearn", libraries=("scikit-learn",)
    ),
    "lightgbm": replace(_CLASSICAL, extra="lightgbm", libraries=("lightgbm",)),
    "xgboost": replace(_CLASSICAL, extra="xgboost", libraries=("xgboost",)),
    "catboost": replace(_CLASSICAL, extra="catboost", libraries=("catboost",)),
    "onnx": replace(
        _NETWORK,
        loads_onnx_graph=True,
        engines=("onnxruntime", "tensorrt"),
        reads_records=True,
        reads_integers=True,
        has_library_answers=True,
        is_self_contained=True,
        may_be_quantized=True,
        extra="onnx",
        libraries=("onnxruntime",),
    ),
    "torch": replace(
        _NETWORK,
        loads_torch_module=True,
        has_precision=True,
        engines=get_args(WrittenEngine),
        reads_integers=True,
        has_classes_option=False,
        extra="torch",
        libraries=("torch",),
    ),
    "callable": replace(
        _READS_ANYTHING,
        calls_function=True,
        decodes_images=True,
        can_score=True,
        can_multi_label=True,
        has_classes_option=False,
    ),
    "transformers": replace(
        _NETWORK,
        loads_hub_model=True,
        has_precision=True,
        has_token_limit=True,
        is_self_contained=True,
        may_be_quantized=True,
        extra="transformers",
        libraries=("transformers", "torch", "onnxruntime", "openvino"),
    ),
    "endpoint": RunnerTraits(host="endpoint", device="cpu", needs_warm_up=False),
    "openai": RunnerTraits(host="api", device="cpu", needs_warm_up=False),
    # A server counts as self-contained, because it takes minutes to start.
    "server": RunnerTraits(host="server", needs_warm_up=False, is_self_contained=True),
    "deployment": replace(_READS_ANYTHING, host="deployment", device="cpu", can_score=True, has_classes_option=False),
    "encoder": RunnerTraits(
        loads_student_encoder=True,
        has_token_limit=True,
        is_self_contained=True,
        may_be_quantized=True,
        extra="students",
    ),
    "overlap": RunnerTraits(reads_records=True, is_self_contained=True),
    "table": RunnerTraits(host="recording", needs_warm_up=False, is_self_contained=True),
}
"""The traits of the built-in runners."""

_CUSTOM = replace(_READS_ANYTHING, is_custom=True)


class DeclaredTraits(FrozenModel):
    """The traits that a custom runner declares in its model's entry."""

    device: DeviceUse = "unknown"
    """With `gpu`, its time on GPUs is estimated. With `cpu`, it never gets one."""
    needs_warm_up: StrictBool = True
    """Whether a new replica first calls it with a synthetic input."""
    is_self_contained: StrictBool = False
    """Whether it reads only its `weights` and its code, so that its stored predictions need no verification."""
    may_be_quantized: StrictBool = False
    """Whether the self-check allows for the rounding of 8 or 16 bits."""


def traits_of(runner: str, declared: DeclaredTraits | None = None) -> RunnerTraits:
    """Return the traits of a runner's name or import path. An unknown name gets the defaults."""
    if ":" not in runner:
        return TRAITS.get(runner) or RunnerTraits()
    return _CUSTOM if declared is None else replace(_CUSTOM, **declared.model_dump())
