"""The arrows of DESIGN.md: who may import whom, and that the pure half runs without Ray and torch."""

from __future__ import annotations

import ast
import subprocess
import sys
from collections.abc import Iterator
from functools import cache
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent.parent
PACKAGE = ROOT / "coe"

IMPORTS = {
    "errors": "",
    "utils": "errors",
    "moved_modules": "",
    "types": "errors utils moved_modules",
    "old_values": "types",
    "storage": "errors types old_values",
    "llm": "errors types",
    "data": "errors types storage",
    "web": "errors utils types storage",
    "ledger": "errors types storage",
    "cost": "errors utils types old_values storage data",
    "cascade": "errors utils types cost",
    "planner": "errors utils types cost cascade",
    "router": "errors utils types cost cascade",
    "report": "errors utils types old_values cost cascade planner router",
    "gateway.routes": "errors utils types llm data cost cascade report",
    "simulator": "errors utils types cost cascade planner router report",
    "scheduler": "errors types cost cascade planner router report simulator",
    "servers.planning": "errors utils types storage cost planner report simulator",
    "methods": "errors utils types storage cost cascade",
    "cluster": "errors utils types cost router",
    "servers": "errors utils types storage cluster",
    "members": "errors utils types storage llm data cost servers",
    "students": "errors utils types storage data members",
    "profiling": "errors utils types storage data cost members",
    "scoring": "errors types storage llm data ledger cost cascade report members profiling",
    "serving": "errors utils moved_modules types storage data web ledger cost router report members cluster",
    "gateway": "errors utils types storage llm web ledger cost report gateway.routes cluster servers",
    "deploy": "errors utils types storage web ledger cost planner router report scheduler methods members profiling scoring "
    "cluster servers serving",
    "project": "errors utils moved_modules types old_values storage llm data web ledger cost cascade planner router report "
    "gateway.routes simulator scheduler servers.planning methods members students profiling scoring cluster servers "
    "serving gateway deploy",
    "classifier": "errors types storage data cost cascade members students profiling project",
    "cli": "errors utils types storage data web ledger cost cascade planner router report gateway.routes "
    "simulator scheduler servers.planning methods members profiling serving gateway deploy project",
    "serve": "errors utils serving deploy project cli",
    "__main__": "cli",
}
"""Package -> the packages that it may import. Each names only packages above it, so there are no circles."""

PURE = (
    "errors",
    "types",
    "old_values",
    "cascade",
    "cost",
    "planner",
    "router",
    "report",
    "gateway.routes",
    "simulator",
    "scheduler",
    "servers.planning",
)
"""Functions of their arguments: no disk, no clock, no Ray, no torch."""
READS_FILES = ("coe.cost.sources", "coe.servers.planning.model_files", "coe.servers.planning.timing")
"""Readers of other people's files and servers, which live beside what they are read for."""
HEAVY = {
    "ray": (
        "coe/serving/",
        "coe/cluster/",
        "coe/servers/replica.py",
        "coe/servers/heartbeats.py",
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
        "coe/members/images/geometry.py",
        "coe/members/devices/float16_on_cpu.py",
        "coe/members/devices/torch_device.py",
        "coe/members/devices/torch_fitness.py",
        "coe/members/devices/torch_repairs.py",
        "coe/members/images/torch_images.py",
        "coe/members/devices/torch_work.py",
        "coe/deploy/profile.py",
        "coe/project/classifiers/objects/models.py",
        "coe/project/classifiers/objects/torch_copies.py",
        "coe/project/classifiers/objects/torch_programs.py",
        "coe/methods/",
        "coe/students/",
        "deployments/",
    ),
    "safetensors": ("coe/members/runners/torch_runner.py", "coe/members/hub/", "coe/methods/", "deployments/"),
    "fastapi": ("coe/serving/", "deployments/own-ingress/"),
    "opentelemetry": ("coe/serving/",),
    "httpx": (
        "coe/serving/http/bound_pages.py",
        "coe/project/gateway/log_check.py",
        "coe/project/classifiers/serve/load_test.py",
        "coe/servers/",
        "coe/servers/planning/timing.py",
        "coe/members/runners/openai_runner.py",
        "coe/members/runners/server_runner.py",
        "coe/members/runners/endpoint_runner.py",
        "coe/members/remote.py",
        "coe/scoring/",
        "deployments/",
    ),
    "scipy.optimize": (
        "coe/members/checks/class_order.py",
        "coe/planner/linear_model.py",
        "coe/profiling/roofline.py",
        "coe/project/load/subtotals.py",
    ),
    "typer": ("coe/cli/",),
    "sklearn": (
        "coe/classifier/",
        "coe/students/",
        "coe/members/prefit.py",
        "coe/members/runners/sklearn_pieces.py",
        "deployments/",
    ),
}
"""Package -> the only places that may import it."""

WORLD = {"time", "os", "random", "socket", "subprocess", "threading", "asyncio", "tempfile", "shutil", "logging"}
"""Modules that a pure function does not need."""
ASYNCHRONOUS = ("coe/router/", "coe/simulator/")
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
    """The package of `coe` that a module is in; '' outside of it. Some parts without a disk count on their own."""
    parts = module.split(".")
    if parts[:3] == ["coe", "storage", "moved_modules"]:
        return "moved_modules"
    if parts[:4] in (["coe", "storage", "migrations", "plans"], ["coe", "storage", "migrations", "sums"]):
        return "old_values"
    if parts[:3] in (["coe", "gateway", "routes"], ["coe", "servers", "planning"]):
        return ".".join(parts[1:3])
    return parts[1] if parts[0] == "coe" and len(parts) > 1 else ""


def is_pure(module: str) -> bool:
    return package(module) in PURE and not module.startswith(READS_FILES)


def module_of(path: Path) -> str:
    parts = path.relative_to(ROOT).with_suffix("").parts
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


@pytest.mark.slow
def test_packages_import_only_what_the_table_allows_them() -> None:
    found: dict[str, set[str]] = {name: set() for name in IMPORTS}
    for path in PACKAGE.rglob("*.py"):
        importer = package(module_of(path))
        if importer:
            found[importer] |= {package(module) for module in imports(path)} - {"", importer, "__version__"}
    wrong = {name: sorted(used - set(IMPORTS[name].split())) for name, used in found.items()}
    assert not any(wrong.values()), {name: used for name, used in wrong.items() if used}


def test_only_public_modules_lie_at_the_top() -> None:
    assert {path.stem for path in PACKAGE.glob("*.py")} == {"__init__", "__main__", "errors", "serve"}


def test_a_kind_of_project_knows_only_the_kind_that_it_extends() -> None:
    allowed = {"classifiers": {"classifiers"}, "gateway": {"gateway"}, "servers": {"gateway", "servers"}}
    allowed |= {"opening.py": set(allowed), "project.py": {"classifiers"}}
    for path in (PACKAGE / "project").rglob("*.py"):
        used = {name.split(".")[2] for name in imports(path) if name.startswith("coe.project.")}
        assert used & allowed["opening.py"] <= allowed.get(path.relative_to(PACKAGE / "project").parts[0], set()), path


def test_a_step_of_a_report_imports_only_earlier_steps() -> None:
    steps = ["sums", "pricing", "findings", "live", "views"]
    for number, step in enumerate(steps):
        forbidden = [*steps[number + 1 :], "summarise"]
        if step == "views":  # They price nothing.
            forbidden += ["sums", "pricing.bill", "pricing.baseline", "replay"]

        prefixes = tuple(f"coe.report.{name}" for name in forbidden)
        for path in (PACKAGE / "report" / step).iterdir():
            assert path.suffix != ".py" or not any(name.startswith(prefixes) for name in imports(path)), path


def test_the_table_has_no_circles() -> None:
    above: set[str] = set()
    for name, allowed in IMPORTS.items():
        assert set(allowed.split()) <= above, f"{name} may import only what stands above it in the table"
        above.add(name)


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
