"""The known runners, and the names that a runner's author needs.

`RUNNERS` maps a model's `runner` to a factory. A dotted path ``package.module:Class`` names a custom runner, which is
called as ``Class(member, pool, base_dir)``. `coe.members.interface` defines its methods, `coe.members.inputs` what it
receives, and `coe.members.checked` what it must return.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from coe.errors import model_location
from coe.members.checked import Checked
from coe.members.code import check_unchanged, make_importable
from coe.members.inputs import as_inputs, blank_batch, own_columns, row_numbers, seen_by, text_column_key
from coe.members.interface import ANY_TEXT, Batch, BatchReply, Runner
from coe.members.label_scores import SetCodec
from coe.members.shorthand import REFUSED, refusal
from coe.members.threshold import threshold_of
from coe.types import Member, Pool
from coe.utils.plugins import import_path, resolve

__all__ = [
    "ANY_TEXT",
    "RUNNERS",
    "Batch",
    "BatchReply",
    "Checked",
    "Factory",
    "Runner",
    "as_inputs",
    "blank_batch",
    "make_runner",
    "own_columns",
    "row_numbers",
    "seen_by",
    "text_column_key",
]

Factory = Callable[[Member, Pool, Path], Runner]


RUNNERS: dict[str, str | Factory] = {
    "sklearn": "coe.members.runners.sklearn_runner:SklearnRunner",
    "lightgbm": "coe.members.runners.lightgbm_runner:LightGBMRunner",
    "xgboost": "coe.members.runners.xgboost_runner:XGBoostRunner",
    "catboost": "coe.members.runners.catboost_runner:CatBoostRunner",
    "onnx": "coe.members.runners.onnx_runner:OnnxRunner",
    "torch": "coe.members.runners.torch_runner:TorchRunner",
    "callable": "coe.members.runners.function_runner:CallableRunner",
    "transformers": "coe.members.runners.transformers_runner:TransformersRunner",
    "endpoint": "coe.members.runners.endpoint_runner:EndpointRunner",
    "openai": "coe.members.runners.openai_runner:OpenAIRunner",
    "server": "coe.members.runners.server_runner:ServerRunner",
    "deployment": "coe.members.runners.deployment_runner:DeploymentRunner",
    "encoder": "coe.members.runners.encoder_runner:EncoderRunner",
    "overlap": "coe.members.runners.overlap_runner:OverlapRunner",
    "table": "coe.members.runners.replay_runner:TableRunner",
}
"""The runners by name. Each is imported on first use, because most need a package of their own."""


def make_runner(member: Member, pool: Pool, base_dir: Path, *, requests: int | None = None) -> Checked:
    """Return a model's runner, which is not loaded yet.

    Args:
        member: The model's entry.
        pool: The pool with its classes and input format.
        base_dir: The folder that its weights are relative to, and from which its modules are imported.
        requests: The most concurrent requests to a hosted model, unless its options set them.

    Raises:
        InvalidInput: The runner is unknown, or rejects the entry.
        Stale: The model has changed since its fingerprint was taken.
    """
    make_importable(base_dir)
    check_unchanged(member, base_dir)
    if member.runner.lower() in REFUSED:
        raise refusal(member.runner, model_location(member.name))
    if requests is not None:
        member = member.model_copy(update={"options": {"max_concurrency": requests} | member.options})
    named = resolve(member.runner, RUNNERS, "runner")
    factory: Factory = import_path(named, "runner") if isinstance(named, str) else named
    own = own_columns(member, pool)
    pool = seen_by(member, pool)
    if member.label_outputs is not None:
        own_pool = pool.model_copy(update={"classes": member.label_outputs.names})
        return Checked(factory(member, own_pool, base_dir), member.name, own_pool, None, own, SetCodec(member, pool))
    runner = factory(member, pool, base_dir)
    return Checked(runner, member.name, pool, threshold_of(member, pool), own, is_one_hot=member.logged == "answers")
