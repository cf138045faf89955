"""Python files beside a `coe.yaml`: who may import them, and when they are imported again.

Such a folder is on the import path, and may hold a `pandas.py`. scikit-learn looks for pandas, and must not run that file.
"""

from __future__ import annotations

import dis
import importlib
import sys
import sysconfig
from collections.abc import Collection, Iterable
from contextlib import suppress
from importlib.machinery import (
    BYTECODE_SUFFIXES,
    EXTENSION_SUFFIXES,
    SOURCE_SUFFIXES,
    ExtensionFileLoader,
    FileFinder,
    ModuleSpec,
    PathFinder,
    SourceFileLoader,
    SourcelessFileLoader,
)
from pathlib import Path
from types import FrameType, ModuleType

COE = Path(__file__).parents[1]
NAMING = {str(COE / name) for name in ("utils/plugins.py", "members/code.py", "members/shorthand.py")}
"""Where `coe` looks for modules that `coe.yaml` names."""
LIBRARY = sysconfig.get_path("stdlib")
PACKAGES = {"site-packages", "dist-packages"}
IMPORT = dis.opmap["IMPORT_NAME"]
LOADERS = (
    (ExtensionFileLoader, EXTENSION_SUFFIXES),
    (SourceFileLoader, SOURCE_SUFFIXES),
    (SourcelessFileLoader, BYTECODE_SUFFIXES),
)


class OwnModules(FileFinder):
    """The import system's finder for a project's folder.

    A module that `coe.yaml` names comes from the folder. Code of the folder, and what loads its saved objects, get other modules
    there, unless a package of that name is installed. An installed package that looks for another one finds nothing here.
    """

    def __init__(self, folder: str) -> None:
        super().__init__(folder, *LOADERS)
        self._names: set[str] = set()
        """The top-level modules that this finder has provided."""
        self._versions: dict[Path, tuple[int, int] | None] = {}
        """The files that the imported modules depend on, with their versions at the time of the import."""

    def find_spec(self, fullname: str, target: ModuleType | None = None) -> ModuleSpec | None:
        """The module's file, where whoever imports it may have it."""
        found = super().find_spec(fullname, target)
        if found is None:
            return None
        importer, is_search = _importer()
        file = importer.f_code.co_filename
        if file in NAMING:
            self._names.add(fullname)
            return found
        if file.startswith(f"{COE}/"):
            return None
        if _is_installed(file) and (is_search or importer.f_code.co_code[importer.f_lasti] == IMPORT):
            return None
        installed = PathFinder.find_spec(fullname, [path for path in sys.path if PACKAGES & {*Path(path).parts}])
        if installed is not None and installed.origin is not None:
            return None

        self._names.add(fullname)
        return found

    def imported_files(self) -> list[Path]:
        """Return the files of the modules that were imported through this finder."""
        files = (getattr(module, "__file__", None) for module in self._imported_modules().values())
        return [Path(file) for file in files if file]

    def track(self, paths: Iterable[Path]) -> None:
        """Record the current versions of files that the imported modules depend on."""
        for path in paths:
            self._versions.setdefault(path, _version(path))

    def has_changed(self) -> bool:
        """Return whether a tracked file has been edited, replaced or deleted."""
        return any(_version(path) != version for path, version in list(self._versions.items()))

    def unload(self) -> None:
        """Make the next import of the folder's modules read their files again."""
        for name, module in self._imported_modules().items():
            sys.modules.pop(name, None)

            # Python reuses bytecode if the source has the same size and was modified in the same second.
            bytecode = getattr(module, "__cached__", None)
            if bytecode and bytecode != module.__file__:
                with suppress(OSError):
                    Path(bytecode).unlink()

        self._versions.clear()
        importlib.invalidate_caches()

    def _imported_modules(self) -> dict[str, ModuleType]:
        modules = {}
        for name, module in modules_under(self._names).items():
            # A namespace package has no file, and an installed package of the same name takes precedence over it.
            file = getattr(module, "__file__", None)
            location = Path(file) if file else Path(self.path, *name.split("."))
            if location.is_relative_to(self.path) and not _is_installed(str(location)):
                modules[name] = module
        return modules


def modules_under(top_names: Collection[str]) -> dict[str, ModuleType]:
    """Return the imported modules that have one of these top-level names, and their submodules."""
    modules = sys.modules.copy()  # other threads may import meanwhile

    # There are thousands of modules, and testing a prefix is much cheaper than splitting a name.
    prefixes = tuple(top_names)
    names = (name for name in modules if name.startswith(prefixes))
    return {name: modules[name] for name in names if name.partition(".")[0] in top_names}


def _version(path: Path) -> tuple[int, int] | None:
    try:
        status = path.stat()
    except OSError:
        return None
    return status.st_mtime_ns, status.st_size


def _importer() -> tuple[FrameType, bool]:
    """The code that imports, behind the import system and other programs' finders; and whether it only asks what is installed."""
    frame, modules = sys._getframe(2), set()
    while frame.f_back is not None:
        module = str(frame.f_globals.get("__name__"))
        if frame.f_code.co_name != "find_spec" and not module.startswith("importlib"):
            break
        modules.add(module)
        frame = frame.f_back
    return frame, "importlib.util" in modules


def _is_installed(file: str) -> bool:
    return file.startswith(LIBRARY) or bool(PACKAGES & {*Path(file).parts})
