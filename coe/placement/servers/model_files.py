"""The size of a language model, from its folder or from Hugging Face's hub. No weights are downloaded."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from coe.cost.weight_bits import BYTES_OF_BITS, bits_in
from coe.errors import InvalidInput, Problem
from coe.io.storage.files import read_text
from coe.io.web.hub_files import download_hub_file
from coe.placement.servers.engine_settings import ServerCommand
from coe.placement.servers.model_size import ModelSize, from_config, from_parameters

CONFIG, INDEX = "config.json", "model.safetensors.index.json"
_ON_THE_HUB = re.compile(r"\w[\w.-]*/\w[\w.-]*")


def size_of(command: ServerCommand, parameters: float | None, folder: Path, where: str) -> ModelSize | None:
    """The size of a command's model; None where nothing tells it. With `parameters` nothing is read.

    Raises `InvalidInput` where the hub cannot be reached, does not have the model, or wants a licence accepted.
    """
    name = command.model or ""
    bits, path, size = command.bits or bits_in(name), folder / Path(name).expanduser(), None
    if parameters is not None:
        size = from_parameters(parameters, bits)
    elif name.endswith(".gguf"):
        parts = path.parent.glob(re.sub(r"-\d{5}-of-", "-*-of-", path.name))
        if stored_bytes := sum(part.stat().st_size for part in parts):
            size = from_parameters(stored_bytes / BYTES_OF_BITS[bits or 16], bits)
    elif name and path.exists():
        size = _in_folder(path, command.bits)
    elif _ON_THE_HUB.fullmatch(name) and (fetched := _fetched(name, command.revision, where)):
        size = _in_folder(fetched, command.bits)
    if size is not None and command.dtype in ("float32", "float"):
        weight_bytes = size.weight_bytes if bits else max(size.weight_bytes, 4 * size.parameters)
        size = replace(size, weight_bytes=weight_bytes, cache_bytes_per_token=2 * size.cache_bytes_per_token)
    if size is not None and command.has_fp8_cache:
        return replace(size, cache_bytes_per_token=size.cache_bytes_per_token / 2)
    return size


def _in_folder(folder: Path, bits: int | None) -> ModelSize | None:
    """The size that the files of a folder describe; None where they are of another form."""
    unreadable, stored_bytes = (InvalidInput, ValueError, TypeError, KeyError, AttributeError), None
    with suppress(*unreadable):
        stored_bytes = float(json.loads(read_text(folder / INDEX))["metadata"]["total_size"]) or None
    with suppress(*unreadable):
        return from_config(json.loads(read_text(folder / CONFIG)), bits, stored_bytes)
    return None


def _fetched(name: str, revision: str | None, where: str) -> Path | None:
    """The folder in the hub's cache with the model's description; None for a model that has none."""
    from huggingface_hub import constants, errors  # imported here, since it takes a while

    billions = re.search(r"(?<![a-z\d.])\d+(\.\d+)?[bm]\b", name, re.IGNORECASE)
    without = f"to plan without the Hub, specify its size: `parameters: {billions[0].upper() if billions else '8B'}`"
    try:
        config = download_hub_file(name, CONFIG, revision)
        with suppress(errors.EntryNotFoundError):
            download_hub_file(name, INDEX, revision)
        return config.parent
    except errors.GatedRepoError:
        rule = "has a license that must be accepted first"
        remedy = f"accept it at {constants.ENDPOINT}/{name}, and set HF_TOKEN here and on the nodes"
    except errors.RepositoryNotFoundError, errors.RevisionNotFoundError, errors.HFValidationError:
        rule, remedy = (
            "is neither a folder nor a model on the Hugging Face Hub",
            "check the name, or set HF_TOKEN for a private model",
        )
    except Exception as error:  # the errors of its HTTP client differ from release to release
        if isinstance(error, errors.EntryNotFoundError) and not isinstance(error, errors.LocalEntryNotFoundError):
            return None
        cause = str(error.__cause__ or error).strip().partition("\n")[0].removesuffix(": None.")
        rule, remedy = f"cannot be fetched from {constants.ENDPOINT} ({cause})", "check the network and HF_ENDPOINT"
    raise InvalidInput(Problem(where, f"{name} {rule}", remedy=f"{remedy}; {without}"))
