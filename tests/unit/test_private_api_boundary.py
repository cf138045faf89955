"""`private_api.py` lists every use of Ray's and uvicorn's private APIs, and none is needed at import."""

from __future__ import annotations

import ast
import asyncio
import re
import tomllib
from functools import cache
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet
from packaging.version import Version

from coe.serving.cluster import private_api as api
from coe.serving.cluster.capabilities import TESTED_VERSIONS

ROOT = Path(__file__).parents[2]

PUBLIC_MODULES = {
    "ray",
    "ray.exceptions",
    "ray.serve",
    "ray.serve.autoscaling_policy",
    "ray.serve.config",
    "ray.serve.deployment",
    "ray.serve.exceptions",
    "ray.serve.handle",
    "ray.serve.llm",
    "ray.serve.schema",
    "ray.util.scheduling_strategies",
    "uvicorn",
}
DOCUMENTED_SETTINGS = re.compile(
    r"RAY_(ADDRESS|AUTH_\w*|ENABLE_UV_RUN_RUNTIME_ENV|REDIS_ADDRESS|"
    r"RUNTIME_ENV_IGNORE_GITIGNORE|TMPDIR|USAGE_STATS_ENABLED|USE_TLS)"
    r"|RAY_SERVE_(HAPROXY_BINARY_PATH|USE_GRPC_BY_DEFAULT)"
    r"|RAY_CLUSTER_NAME(SPACE)?"  # KubeRay sets these in every pod
)
STANDARD_LIBRARY = {"_asdict", "_exit", "_fields", "_replace"}
PRIVATE_OBJECTS = {"GcsClient", "get_serve_client", "internal_kv_get_gcs_client", "serve_controller"}
LISTED_MEMBERS = {name for names in api.PRIVATE_MEMBERS.values() for name in names}


@cache
def sources():
    """Return the text of every module that mentions Ray or uvicorn, by path."""
    paths = [*ROOT.glob("coe/**/*.py"), *ROOT.glob("deployments/*.py"), *ROOT.glob("deployments/*/*.py")]
    texts = {path.relative_to(ROOT).as_posix(): path.read_text(encoding="utf-8") for path in paths}
    del texts["coe/serving/cluster/capabilities.py"]
    del texts["coe/serving/cluster/private_api.py"]
    del texts["coe/serving/cluster/private_controller.py"]

    mention = re.compile(r"(import|from) (ray|uvicorn)\b|\"(ray|uvicorn)\.|private_api|RAY_|ServeProtocol")
    return {path: text for path, text in texts.items() if mention.search(text)}


def is_private(name):
    return name.startswith("_") and not name.endswith("__") and name not in STANDARD_LIBRARY


def private_imports(nodes):
    for node in nodes:
        if isinstance(node, ast.Import):
            imports = [(alias.name, "") for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            imports = [(node.module or "", alias.name) for alias in node.names]
        else:
            continue

        for module, name in imports:
            if module.partition(".")[0] not in ("ray", "uvicorn"):
                continue
            if module not in PUBLIC_MODULES or is_private(name) or name in ("experimental", "context"):
                yield f"{module}.{name}".rstrip(".")


def private_attributes(nodes):
    """Yield the private attributes and arguments that a module uses without defining them."""
    attributes = [node for node in nodes if isinstance(node, ast.Attribute)]
    on_self = {node.attr for node in attributes if ast.unparse(node.value) in ("self", "cls", "super()")}
    defined = on_self | {node.name for node in nodes if isinstance(node, ast.FunctionDef)}

    for node in attributes:
        if (is_private(node.attr) and node.attr not in defined) or node.attr == "experimental":
            yield ast.unparse(node)

    for call in (node for node in nodes if isinstance(node, ast.Call)):
        yield from (keyword.arg for keyword in call.keywords if is_private(keyword.arg or ""))
        if ast.unparse(call.func) in ("getattr", "setattr") and is_private(str(getattr(call.args[1], "value", ""))):
            yield ast.unparse(call)


def unlisted_members(nodes):
    """Yield the members of Serve's client, its controller and the GCS client that are used but not listed."""

    def is_private_object(node):
        return isinstance(node, ast.Call) and ast.unparse(node.func).rpartition(".")[2] in PRIVATE_OBJECTS

    assignments = [node for node in nodes if isinstance(node, ast.Assign) and is_private_object(node.value)]
    variables = {ast.unparse(node.targets[0]) for node in assignments}

    for node in (node for node in nodes if isinstance(node, ast.Attribute) and node.attr not in LISTED_MEMBERS):
        if is_private_object(node.value) or (variables and ast.unparse(node.value) in variables):
            yield ast.unparse(node)


def private_strings(nodes):
    """Yield the unlisted environment variables of Ray, and the private modules that are named for a dynamic import."""
    for text in (node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)):
        if (
            re.fullmatch(r"RAY_\w+[^_\W]", text)
            and text not in api.RAY_SETTINGS
            and not DOCUMENTED_SETTINGS.fullmatch(text)
        ):
            yield text
        if re.fullmatch(r"(ray|uvicorn)(\.\w+)*[.:]_\w[\w.:]*", text):
            yield text


def private_uses(source):
    nodes = list(ast.walk(ast.parse(source)))
    return [*private_imports(nodes), *private_attributes(nodes), *unlisted_members(nodes), *private_strings(nodes)]


def test_no_other_module_uses_an_unlisted_private_api():
    uses = {path: private_uses(text) for path, text in sources().items()}

    assert "coe/serving/cluster/applications.py" in uses
    assert {path: names for path, names in uses.items() if names} == {}


@pytest.mark.parametrize(
    "source",
    [
        "from ray._private import worker",
        "from ray import _private",
        "import ray.experimental.internal_kv",
        "from uvicorn.protocols.http import h11_impl",
        "ray._private.worker.global_worker",
        "handle._router",
        "getattr(handle, '_router')",
        "ray.init(_temp_dir='a')",
        "serve_controller().graceful_shutdown.remote()",
        "client = get_serve_client(); client.delete_apps([])",
        "os.environ['RAY_SERVE_NEW_SETTING'] = '1'",
        "import_module('ray.serve._private.api')",
    ],
)
def test_the_search_finds_each_kind_of_private_use(source):
    assert private_uses(source)


def test_our_protocols_use_exactly_the_listed_parts_of_uvicorns():
    def members(path):
        tree = ast.parse(Path(path).read_text(encoding="utf-8"))
        classes = [node for node in tree.body if isinstance(node, ast.ClassDef) and node.name.endswith("Protocol")]
        nodes = [node for definition in classes for node in ast.walk(definition)]

        methods = {node.name for node in nodes if isinstance(node, ast.FunctionDef)}
        return methods | {n.attr for n in nodes if isinstance(n, ast.Attribute) and ast.unparse(n.value) == "self"}

    subclass = re.compile(r"^class \w+\((HttpTools|Buffered|Serve|Direct)Protocol\)", re.MULTILINE)
    ours = {name for path, text in sources().items() if subclass.search(text) for name in members(ROOT / path)}
    uvicorns = members(api.HttpToolsProtocol.__init__.__code__.co_filename) - set(dir(asyncio.Protocol))

    # A name that only a newer uvicorn shares with us is a collision, which this also reports.
    assert ours & uvicorns == {*api.PROTOCOL_HOOKS, *api.PROTOCOL_MEMBERS}


def test_ray_is_allowed_from_the_oldest_tested_version_on():
    dependencies = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]["dependencies"]
    (allowed,) = [need.specifier for need in map(Requirement, dependencies) if need.name == "ray"]
    pins = (ROOT / ".ci" / "newest.txt").read_text(encoding="utf-8")
    (pin,) = re.findall(r"^ray==(\S+)", pins, flags=re.MULTILINE)
    oldest, newest = TESTED_VERSIONS

    assert allowed == SpecifierSet(f">={oldest}")
    assert pin.startswith(f"{newest}.")


def test_the_release_tests_cover_every_tested_minor_version_of_ray():
    (line,) = re.findall(r"^RAYS := (.+)", (ROOT / ".ci/tests.mk").read_text(encoding="utf-8"), flags=re.MULTILINE)
    oldest, newest = map(Version, TESTED_VERSIONS)

    assert [Version(pin).minor for pin in line.split()] == list(range(oldest.minor, newest.minor + 1))


def test_no_module_needs_a_private_name_to_be_imported():
    imports = {
        (path, alias.name)
        for path, text in sources().items()
        for node in ast.parse(text).body
        if isinstance(node, ast.ImportFrom) and node.module == api.__name__
        for alias in node.names
    }

    assert imports
    assert {(path, name) for path, name in imports if name in api.PRIVATE_NAMES} == set()
