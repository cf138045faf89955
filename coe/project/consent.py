"""What a project does in its user's name, and whether the user has agreed to it: run code, and send keys to addresses.

`coe.yaml` decides both, and may come from somebody else. Agreements lie in the user's own configuration folder, a small file for
each; to withdraw one, remove its file. They hold for a content, wherever it lies: other code, or a key for another address, is a
new question. In a folder that is the user's own nothing is asked.
"""

from __future__ import annotations

import hashlib
import ipaddress
import os
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from importlib.machinery import all_suffixes
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from coe.cost.hosted import ADDRESSES
from coe.errors import InvalidInput
from coe.io.storage import files
from coe.io.storage.user_folders import NoHome, config_path
from coe.members.pickles import pickled_files
from coe.members.remote import is_uri, resolved
from coe.members.servers.command import files_fingerprint
from coe.members.shorthand import member_from
from coe.project.cache import digest, file_digest
from coe.project.file import ProjectFile
from coe.types import Member
from coe.types.servers import is_served

_OF_OTHERS = re.compile(
    "AWS_(SECRET_ACCESS_KEY|SESSION_TOKEN)|DATABASE_URL|PGPASSWORD|(NPM|PYPI|TWINE|DOCKER|SLACK|STRIPE|SSH|DB|MYSQL|REDIS)_.*"
)
"""Variables with secrets of other services. GITHUB_TOKEN is none of them: GitHub serves models for it."""


@dataclass(frozen=True)
class Actions:
    """The actions of a project that need its user's consent. `str()` describes them."""

    functions: tuple[str, ...] = ()
    """Functions and commands that `coe.yaml` names, pickles, and classes that a model of scikit-learn may contain."""
    code: str = ""
    """The fingerprint of these with their arguments, of the pickles, and of all Python files in the folder."""
    keys: tuple[tuple[str, str], ...] = ()
    """Variables of the environment, or files, that hold a key, each with the address that it is sent to."""

    def __bool__(self) -> bool:
        return bool(self.functions or self.keys)

    def __str__(self) -> str:
        parts = [f"runs {', '.join(self.functions)}"] if self.functions else []
        parts += [f"sends {key} to {address}" for key, address in self.keys]
        return ", and ".join(parts)

    @property
    def secrets_of_others(self) -> tuple[str, ...]:
        """The variables among `keys` that hold secrets of other services. To send one always takes an agreement."""
        return tuple(key for key, _ in self.keys if _OF_OTHERS.fullmatch(key))

    def agreements(self) -> Iterator[str]:
        """The text of each agreement that this takes."""
        if self.functions:
            yield f"code {self.code}"
        yield from (f"key {key} {address}" for key, address in self.keys)


def new_actions(folder: Path, actions: Callable[[], Actions]) -> Actions:
    """The part of a project's actions that the user has not agreed to yet. Imports and sends nothing."""
    if _is_agreed(_ownership(folder)):
        return Actions()
    found = actions()
    is_known = _is_agreed(f"code {found.code}")
    keys = tuple(pair for pair in found.keys if not _is_agreed("key {} {}".format(*pair)))
    return Actions(() if is_known else found.functions, found.code, keys)


def agree(actions: Actions) -> None:
    """Remember that the user has agreed to this."""
    for text in actions.agreements():
        _remember(text)


def agree_to_folder(folder: Path) -> None:
    """Remember that the files of a folder are the user's own, whatever will be in them."""
    _remember(_ownership(folder))


# --- What a project does ------------------------------------------------------------------------------------------------


def of_members(folder: Path, project: ProjectFile) -> Actions:
    """The actions of a project of classifiers."""
    members = []
    for name, form in project.models.items():
        with suppress(InvalidInput):  # reported when the models are read, before any of them runs
            members.append(member_from(name, form, folder))
    named = {member.name: tuple(_functions(member)) for member in members}
    rules = [
        tier.rule for tier in project.cascade if ":" in (tier.rule or "") and not (tier.rule or "").startswith("pool:")
    ]
    functions = tuple(dict.fromkeys([*(function for found in named.values() for function in found), *map(str, rules)]))
    arguments = [*((m.model, m.runner, sorted(m.options.items())) for m in members if named[m.name]), *rules]
    arguments += [_pickle_digest(name, folder) for member in members for name in pickled_files(member)]
    servers = [member.options.get("server") for member in members if member.traits.is_server]
    arguments += [fact for server in servers if isinstance(server, Mapping) for fact in _facts(folder, server)]
    keys = []
    for member in members:
        key = member.options.get("api_key_env") or member.options.get("key")
        keys.append((key, member.options.get("base_url") or member.options.get("url")))
    return Actions(functions, _fingerprint(folder, arguments) if functions else "", tuple(_unusual(keys)))


def _pickle_digest(name: str, folder: Path) -> str:
    """The hash of a local file. One behind a URI is pinned by the option `sha256`, and is not fetched before the user agrees."""
    return name if is_uri(name) or not resolved(name, folder).is_file() else file_digest(resolved(name, folder))


def _functions(member: Member) -> Iterator[str]:
    if member.traits.is_server and isinstance(server := member.options.get("server"), Mapping):
        yield _server(member.name, server)
    yield from (f"the pickle {name}" for name in pickled_files(member))
    yield from (path for path in (member.model, member.runner, member.preprocess or "") if ":" in path)
    if (member.traits.loads_estimator or member.traits.loads_torch_module) and not member.model:
        yield from map(str, member.options.get("modules", ()))
    if member.traits.loads_estimator:
        yield from map(str, member.options.get("trusted", ()))


def of_routes(folder: Path, project: ProjectFile) -> Actions:
    """The actions of a gateway, and of its self-hosted servers."""
    named = [route.get(key) for route in project.routes.values() for key in ("judge", "answers")]
    functions = tuple(dict.fromkeys(text for text in named if isinstance(text, str) and ":" in text))
    keys = []
    for form in project.models.values():
        if isinstance(form, Mapping):
            at = form.get("at", ADDRESSES["openai"])
            keys += [(form.get("key"), address) for address in (at if isinstance(at, list) else [at])]
    served = {name: form for name, form in project.models.items() if isinstance(form, Mapping) and is_served(form)}
    runs = (*functions, *(_server(name, form) for name, form in served.items()))
    arguments = (*runs, *(fact for form in served.values() for fact in _facts(folder, form)))
    return Actions(runs, _fingerprint(folder, arguments) if runs else "", tuple(_unusual(keys)))


def _server(name: str, form: Mapping[str, Any]) -> str:
    """A server's command, in a form that hides nothing from a terminal. Its variables may hold keys, and are only named."""
    env = form.get("env")
    variables = "".join(f"{key}=... " for key in env) if isinstance(env, Mapping) else ""
    return repr(variables + " ".join(str(form["serve"]).split())) if "serve" in form else f"Ray Serve LLM for {name}"


def _facts(folder: Path, form: Mapping[str, Any]) -> Iterator[str]:
    """All else that decides what a server runs: its settings, and the files that its command names."""
    yield repr([form.get(key) for key in ("serve", "env", "ray_llm")])
    with suppress(ValueError):  # reported when the models are read
        yield files_fingerprint(folder, str(form.get("serve", "")))


def _fingerprint(folder: Path, arguments: object) -> str:
    return digest(repr(arguments), *(f"{path.relative_to(folder)} {file_digest(path)}" for path in _modules(folder)))


def _modules(folder: Path) -> Iterator[Path]:
    """Every file that can be imported from a folder, in a fixed order."""
    for place, packages, names in os.walk(folder):
        packages[:] = sorted(name for name in packages if name.isidentifier() and name != "__pycache__")
        yield from (Path(place, name) for name in sorted(names) if name.endswith(tuple(all_suffixes())))


def _unusual(keys: list[tuple[Any, Any]]) -> Iterator[tuple[str, str]]:
    """Keys that are there, with their addresses: but for those on this machine, and a provider's own key."""
    there = {(key, _origin(at)) for key, at in keys if isinstance(key, str) and isinstance(at, str)}
    for key, address in sorted(there):
        is_usual = _is_here(address) or _is_providers(key, address)
        if (os.environ.get(key) or "/" in key) and (_OF_OTHERS.fullmatch(key) or not is_usual):
            yield key, address


def _origin(address: str) -> str:
    """An address without its path, user and password."""
    parts = urlsplit(address)
    return f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}".lower()


def _is_here(address: str) -> bool:
    host = urlsplit(address).hostname or ""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost" or host.endswith(".localhost")


def _is_providers(key: str, address: str) -> bool:
    """True for OPENAI_API_KEY at https://api.openai.com, and for its regions."""
    own = (ADDRESSES[name] for name in ADDRESSES if key.startswith(name.upper()))
    hosts = [urlsplit(known).hostname for known in own if known.startswith("https:")]
    return address.startswith("https:") and any(f".{urlsplit(address).hostname}".endswith(f".{h}") for h in hosts)


# --- What the user has agreed to ----------------------------------------------------------------------------------------


def _ownership(folder: Path) -> str:
    """The agreement to a folder; another one that takes its place has another number."""
    place = folder.resolve()
    return f"folder {place} {place.stat().st_ino}"


def _place(text: str) -> Path:
    return config_path("agreed") / hashlib.sha256(text.encode()).hexdigest()[:32]


def _is_agreed(text: str) -> bool:
    with suppress(OSError, NoHome):
        return _place(text).is_file()
    return False


def _remember(text: str) -> None:
    with suppress(OSError, NoHome):
        _place(text).parent.mkdir(parents=True, exist_ok=True)
        files.write_text(_place(text), text + "\n")
