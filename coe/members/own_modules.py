"""Python files beside a `coe.yaml`: who may import them.

Such a folder is on the import path, and may hold a `pandas.py`. scikit-learn looks for pandas, and must not run that file.
"""

from __future__ import annotations

import dis
import sys
import sysconfig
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

    def find_spec(self, fullname: str, target: ModuleType | None = None) -> ModuleSpec | None:
        """The module's file, where whoever imports it may have it."""
        found = super().find_spec(fullname, target)
        if found is None:
            return None
        importer, is_search = _importer()
        file = importer.f_code.co_filename
        if file in NAMING:
            return found
        if file.startswith(f"{COE}/"):
            return None
        if _is_installed(file) and (is_search or importer.f_code.co_code[importer.f_lasti] == IMPORT):
            return None
        installed = PathFinder.find_spec(fullname, [path for path in sys.path if PACKAGES & {*Path(path).parts}])
        return found if installed is None or installed.origin is None else None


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
