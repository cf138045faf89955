"""SetFit's folders: a sentence encoder, its head as a pickle, and the settings that join the two."""

from __future__ import annotations

import json
import shlex
from pathlib import Path

from coe.members import pickles

CONFIG = "config_setfit.json"
PICKLED_HEAD = "model_head.pkl"
HEAD = "model_head.skops"
"""The name that is proposed for the converted head."""


def is_setfit_folder(folder: Path) -> bool:
    """Return whether SetFit has saved a model in a folder."""
    return (folder / "modules.json").is_file() and any((folder / name).is_file() for name in (PICKLED_HEAD, HEAD))


def conversion_remedy(model: str, base_dir: Path) -> str:
    """Return how to make the head usable.

    Args:
        model: The SetFit folder, as `coe.yaml` names it.
        base_dir: The folder of `coe.yaml`.
    """
    folder = (base_dir / Path(model).expanduser()).resolve()
    if pickles.mentions(pickles.plain_bytes(folder / PICKLED_HEAD), "SetFitHead"):
        return (
            "this head is a torch module, so return SetFitModel.predict from a function, and write "
            f'{{function: "mymodels:predict", weights: {model}}}'
        )

    entry = f"{{embeddings: {model}, head: {(Path(model) / HEAD).as_posix()}}}"
    if (folder / HEAD).is_file():
        return f"write `{entry}`"

    source, target = (json.dumps(str(folder / name)) for name in (PICKLED_HEAD, HEAD))
    script = f"import joblib, skops.io; skops.io.dump(joblib.load({source}), {target})"
    return f"write `{entry}`, and convert the pickle once, if you trust it:\n  python -c {shlex.quote(script)}"
