"""The arrows of DESIGN.md: who may import whom, and that the pure half runs without Ray and torch."""

from __future__ import annotations

import ast
import re
import subprocess
import sys
from collections.abc import Iterator
from functools import cache
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent.parent
PACKAGE = ROOT / "coe"

LAYERS = (
    "__main__",
    "serve",
    "cli",
    "api",
    "opening",
    "estimator gateway scoring",
    "deploy",
    "project",
    "serving",
    "placement",
    "ledger",
    "members",
    "router",
    "methods",
    "cascade",
    "cost",
    "io",
    "types",
    "utils",
    "errors",
)
"""A package imports only those of later lines."""

PURE = (
    "coe.errors",
    "coe.types",
    "coe.io.storage.migrations.plans",
    "coe.io.storage.migrations.sums",
    "coe.cascade",
    "coe.cost",
    "coe.router",
    "coe.ledger.report",
    "coe.gateway.routes",
    "coe.placement",
)
"""Functions of their arguments: no disk, no clock, no Ray, no torch."""
READS_FILES = (
    "coe.cost.sources",
    "coe.placement.servers.model_files",
    "coe.placement.servers.timing",
    "coe.placement.solver.native_output",
)
"""Readers of other people's files and servers, which live beside what they are read for, and of HiGHS's output."""
HEAVY = {
    "ray": (
        "coe/serving/",
        "coe/scoring/actors.py",
        "coe/gateway/app.py",
        "coe/deploy/",
        "coe/serve.py",
        "deployments/",
    ),
    "torch": (
        "coe/members/runners/torch_runner.py",
        "coe/members/runners/torch_files.py",
        "coe/members/runners/torch_calls.py",
        "coe/members/runners/transformers_runner.py",
        "coe/members/hub/",
        "coe/members/engines/",
        "coe/members/images/geometry.py",
        "coe/members/devices/float16_on_cpu.py",
        "coe/members/devices/torch_device.py",
        "coe/members/devices/torch_fitness.py",
        "coe/members/devices/torch_repairs.py",
        "coe/members/images/torch_images.py",
        "coe/members/devices/torch_work.py",
        "coe/serving/cluster/profile.py",
        "coe/project/objects/models.py",
        "coe/project/objects/torch_copies.py",
        "coe/project/objects/torch_programs.py",
        "coe/methods/",
        "coe/members/students/",
        "deployments/",
    ),
    "safetensors": ("coe/members/runners/torch_runner.py", "coe/members/hub/", "coe/methods/", "deployments/"),
    "fastapi": ("coe/serving/", "deployments/own-ingress/"),
    "opentelemetry": ("coe/serving/",),
    "httpx": (
        "coe/io/web/httpx_transport.py",
        "coe/serving/http/bound_pages.py",
        "coe/gateway/project/log_check.py",
        "coe/deploy/up/load_test.py",
        "coe/members/servers/",
        "coe/placement/servers/timing.py",
        "coe/members/runners/openai_runner.py",
        "coe/members/runners/endpoint_runner.py",
        "coe/members/remote.py",
        "coe/scoring/",
        "deployments/",
    ),
    "scipy.optimize": (
        "coe/members/checks/label_order.py",
        "coe/placement/solver/linear_model.py",
        "coe/project/load/summing.py",
    ),
    "typer": ("coe/cli/",),
    "sklearn": (
        "coe/estimator/",
        "coe/members/students/",
        "coe/members/prefit.py",
        "coe/members/runners/sklearn_pieces.py",
        "deployments/",
    ),
}
"""Package -> the only places that may import it."""

WORLD = {"time", "os", "random", "socket", "subprocess", "threading", "asyncio", "tempfile", "shutil", "logging"}
"""Modules that a pure function does not need."""
ASYNCHRONOUS = ("coe/router/", "coe/placement/simulator/")
"""The router waits for its members in asyncio; on the simulator's loop, whose clock is virtual, that too is a function."""


def sources() -> list[Path]:
    return sorted(p for folder in (PACKAGE, ROOT / "deployments") for p in folder.rglob("*.py"))


def imported_names(node: ast.AST, *, is_for_types: bool = False) -> Iterator[tuple[str, bool]]:
    """Yield the dotted names that a statement imports, each with whether only type checkers import it."""
    if isinstance(node, ast.Import):
        yield from ((alias.name, is_for_types) for alias in node.names)
    elif isinstance(node, ast.ImportFrom) and node.module and node.level == 0:
        yield node.module, is_for_types
        yield from ((f"{node.module}.{alias.name}", is_for_types) for alias in node.names)

    is_guard = isinstance(node, ast.If) and getattr(node.test, "id", "") == "TYPE_CHECKING"
    for child in ast.iter_child_nodes(node):
        if not isinstance(child, ast.expr):  # Expressions are most of a file, and contain no import.
            yield from imported_names(child, is_for_types=is_for_types or (is_guard and child in node.body))


@cache
def file_imports(path: Path) -> frozenset[tuple[str, bool]]:
    return frozenset(imported_names(ast.parse(path.read_text(encoding="utf-8"))))


def imports(path: Path, *, for_types: bool = False) -> frozenset[str]:
    """Dotted names of everything that a file imports, also inside functions. for_types: and for type checking alone."""
    return frozenset(name for name, is_for_types in file_imports(path) if for_types or not is_for_types)


def package(module: str) -> str:
    """The package of `coe` that a module is in; '' outside of it."""
    parts = module.split(".")
    return parts[1] if parts[0] == "coe" and len(parts) > 1 else ""


def is_pure(module: str) -> bool:
    return f"{module}.".startswith(tuple(f"{name}." for name in PURE)) and not module.startswith(READS_FILES)


def module_of(path: Path) -> str:
    parts = path.relative_to(ROOT).with_suffix("").parts
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


@pytest.mark.slow
def test_a_package_imports_only_those_below_it() -> None:
    depth = {name: number for number, layer in enumerate(LAYERS) for name in layer.split()}
    upward = {
        f"{module_of(path)} imports {module}"
        for path in PACKAGE.rglob("*.py")
        if (importer := package(module_of(path)))
        for module in imports(path)
        if package(module) not in ("", importer, "__version__") and depth[package(module)] <= depth[importer]
    }
    assert not upward


@pytest.mark.slow
def test_the_pure_half_imports_no_models_and_no_ledger_files() -> None:
    helpers = ("coe.io.", "coe.utils.", *READS_FILES)
    wrong = {
        f"{module_of(path)} imports {module}"
        for path in PACKAGE.rglob("*.py")
        if is_pure(module_of(path))
        for module in imports(path)
        if package(module) and not is_pure(module) and not module.startswith(helpers)
    }
    assert not wrong


def test_tests_import_nothing_from_benchmarks() -> None:
    """What both need belongs in `tests/support/`, and a benchmark's own tests in `benchmarks/tests/`."""
    import_or_dotted_path = re.compile(r'(?:from|import) benchmarks\b|"[^"`\n]*\bbenchmarks\.\w+\.')
    wrong = [
        module_of(path)
        for path in (ROOT / "tests").rglob("*.py")
        if path != Path(__file__) and import_or_dotted_path.search(path.read_text(encoding="utf-8"))
    ]
    assert not wrong


def test_only_entry_points_lie_at_the_top() -> None:
    modules = {path.stem for path in PACKAGE.glob("*.py")}
    assert modules == {"__init__", "__main__", "api", "errors", "opening", "serve"}


def test_a_gateway_without_servers_does_not_know_their_hosting() -> None:
    for path in (PACKAGE / "gateway").rglob("*.py"):
        assert "hosting" in path.parts or not any(name.startswith("coe.gateway.hosting") for name in imports(path)), (
            path
        )


def test_a_step_of_a_report_imports_only_earlier_steps() -> None:
    steps = ["sums", "pricing", "findings", "live", "views"]
    for number, step in enumerate(steps):
        forbidden = [*steps[number + 1 :], "summarise"]
        if step == "views":  # They price nothing.
            forbidden += ["sums", "pricing.bill", "pricing.baseline"]

        prefixes = tuple(f"coe.ledger.report.{name}" for name in forbidden)
        for path in (PACKAGE / "ledger/report" / step).iterdir():
            assert path.suffix != ".py" or not any(name.startswith(prefixes) for name in imports(path)), path


def test_no_file_imports_itself_through_others() -> None:
    """Imports for types count, too, except the public names that `coe` loads on first use."""
    modules = {module_of(path): path for path in PACKAGE.rglob("*.py")}
    graph = {name: (imports(path, for_types=name != "coe") & modules.keys()) - {name} for name, path in modules.items()}
    assert tuple(TopologicalSorter(graph).static_order())  # raises CycleError, which names the circle


def test_heavy_packages_stay_where_they_belong() -> None:
    wrong = [
        f"{place} imports {heavy}; only {allowed} may"
        for path in sources()
        for heavy, allowed in HEAVY.items()
        if any(module == heavy or module.startswith(heavy + ".") for module in imports(path))
        if not (place := str(path.relative_to(ROOT))).startswith(allowed)
    ]
    assert not wrong


def test_the_pure_half_knows_no_world() -> None:
    wrong = []
    for path in sources():
        if not is_pure(module_of(path)):
            continue
        known = {"asyncio"} if str(path.relative_to(ROOT)).startswith(ASYNCHRONOUS) else set()
        touched = {module.split(".")[0] for module in imports(path)} & WORLD - known
        calls = [node for node in ast.walk(ast.parse(path.read_text())) if isinstance(node, ast.Call)]
        touched |= {getattr(node.func, "id", "") for node in calls} & {"print", "open", "input"}
        wrong += [f"{module_of(path)} uses {name}" for name in sorted(touched)]
    assert not wrong


@pytest.mark.slow
def test_the_pure_half_imports_without_ray_and_torch() -> None:
    modules = [module_of(p) for p in sources() if is_pure(module_of(p))]
    script = (
        "import sys\n"
        "class Refuse:\n"
        "    def find_spec(self, name, path=None, target=None):\n"
        "        if name.split('.')[0] in ('ray', 'torch', 'fastapi', 'typer', 'httpx'):\n"
        "            raise ImportError(name + ' is not there')\n"
        "sys.meta_path.insert(0, Refuse())\n" + "\n".join(f"import {m}" for m in modules) + "\nprint(len(sys.modules))"
    )
    done = subprocess.run([sys.executable, "-c", script], cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert len(modules) > 20


def test_help_is_quick_because_nothing_heavy_is_imported() -> None:
    script = (
        "import sys, coe.cli.main; print(*(m for m in ('ray', 'torch', 'scipy', 'matplotlib') if m in sys.modules))"
    )
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == ""
