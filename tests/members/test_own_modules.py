"""Modules beside a `coe.yaml`: the ones that it names are run, and an installed package never gets another in their place."""

from __future__ import annotations

import importlib
import os
import pickle
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import numpy as np
import pytest

from coe.members.base import make_runner
from coe.members.code import make_importable, source_files, unload_modules
from coe.types import Member, Pool


@pytest.fixture(autouse=True)
def installed(tmp_path: Path) -> Iterator[Path]:
    """A folder of installed packages on the import path. What a test imports does not outlive it."""
    path, modules = list(sys.path), set(sys.modules)
    packages = tmp_path / "site-packages"
    packages.mkdir()
    sys.path.append(str(packages))
    yield packages
    sys.path[:] = path
    for name in set(sys.modules) - modules:
        if str(tmp_path) in str(getattr(sys.modules[name], "__file__", "")):
            del sys.modules[name]


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    made = tmp_path / "project"
    made.mkdir()
    return made


def answer(folder: Path, model: str = "own_models:answer", weights: str | None = None) -> float:
    """The first class' probability, from a function in the folder."""
    member = Member(name="m", runner="callable", model=model, weights=weights)
    runner = make_runner(member, Pool(classes=("a", "b"), input_shape=(1,), members=(member,)), folder)
    runner.load()
    return float(runner.predict(np.zeros((1, 1)))[0, 0])


ANSWER = "import numpy as np\ndef answer(batch): return np.array([[{0}, 1 - {0}]] * len(batch))\n"


@pytest.mark.parametrize("names_code", [False, True])
def test_a_package_that_looks_for_another_one_does_not_run_a_file_of_that_name(
    folder: Path, installed: Path, names_code: bool
) -> None:
    (folder / "optional_package.py").write_text("raise SystemExit('this was not asked for')")
    (installed / "library.py").write_text(
        "try: import optional_package\nexcept ImportError: optional_package = None\nfound = optional_package\n"
    )
    if names_code:
        (folder / "own_models.py").write_text("import library\n" + ANSWER.format(0.25))
        assert answer(folder) == 0.25
    make_importable(folder)
    assert importlib.import_module("library").found is None


def test_an_installed_package_is_not_told_that_a_file_of_the_folder_is_another_one(
    folder: Path, installed: Path
) -> None:
    (folder / "optional_package.py").touch()
    (installed / "library.py").write_text(
        "import importlib.util\nfound = importlib.util.find_spec('optional_package')\n"
    )
    make_importable(folder)
    assert importlib.import_module("library").found is None


def test_a_saved_model_does_not_lead_to_a_file_with_the_name_of_a_library(folder: Path) -> None:
    """A file may claim to hold a class of any library, whose classes are trusted."""
    from coe.members.runners.sklearn_runner import is_library_class

    (folder / "catboost.py").write_text("raise SystemExit('this was not asked for')")
    make_importable(folder)
    with suppress(ImportError):
        is_library_class("catboost.core.CatBoostClassifier")


def test_code_of_the_folder_finds_installed_packages_before_files_of_their_name(folder: Path, installed: Path) -> None:
    (installed / "package.py").write_text("share = 0.75")
    (folder / "package.py").write_text("share = 0.25")
    (folder / "beside.py").write_text("from package import share")
    (folder / "own_models.py").write_text("from beside import share\n" + ANSWER.format("share"))
    assert answer(folder) == 0.75


def test_a_module_that_is_named_comes_from_the_folder(folder: Path, installed: Path) -> None:
    """Some packages install a module `models` or `utils`."""
    (installed / "own_models.py").write_text(ANSWER.format(0.75))
    (folder / "own_models.py").write_text(ANSWER.format(0.25))
    assert answer(folder) == 0.25


def test_saved_objects_find_their_classes_in_the_folder(folder: Path) -> None:
    (folder / "own_steps.py").write_text("class Share:\n    value = 0.25\n")
    (folder / "share.pkl").write_bytes(b"cown_steps\nShare\n.")
    load = f"import pickle\nshare = pickle.load(open({str(folder / 'share.pkl')!r}, 'rb')).value\n"
    (folder / "own_models.py").write_text(load + ANSWER.format("share"))
    assert answer(folder) == 0.25
    assert pickle.loads(b"cown_steps\nShare\n.").value == 0.25


@pytest.mark.parametrize("edited", ["own_models.py", "shared_code/constants.py", "weights.txt"])
def test_a_function_is_imported_again_after_an_edit(folder, edited):
    (folder / "shared_code").mkdir()
    (folder / "shared_code/constants.py").write_text("SHARE = 0.1\n")
    (folder / "weights.txt").write_text("0.1")
    (folder / "own_models.py").write_text(
        "from shared_code import constants\n"
        f"SHARE = 0.1 + constants.SHARE + float(open({str(folder / 'weights.txt')!r}).read())\n"
        + ANSWER.format("SHARE")
    )
    assert answer(folder, weights="weights.txt") == pytest.approx(0.3)

    module = sys.modules["own_models"]
    answer(folder, weights="weights.txt")
    assert sys.modules["own_models"] is module

    # Python's own check of its bytecode misses an edit that keeps the size and the second.
    path = folder / edited
    modified_ns = path.stat().st_mtime_ns
    path.write_text(path.read_text().replace("0.1", "0.5", 1))
    os.utime(path, ns=(modified_ns, modified_ns // 10**9 * 10**9 + (modified_ns + 10**6) % 10**9))

    assert answer(folder, weights="weights.txt") == pytest.approx(0.7)
    unload_modules(folder)
    assert not {"own_models", "shared_code", "shared_code.constants"} & sys.modules.keys()


def test_a_checkout_of_coe_is_not_part_of_a_model_and_stays_imported(folder, monkeypatch):
    running = sys.modules["coe"]
    monkeypatch.setattr("coe.members.code._importable", [str(Path(running.__file__).parents[1])])

    (folder / "coe").mkdir()
    (folder / "coe/__init__.py").touch()
    (folder / "features.py").touch()
    (folder / "own_models.py").write_text("import coe, features\n")

    member = Member(name="m", runner="callable", model="own_models:answer")
    assert [path.name for path in source_files(member, folder)] == ["own_models.py", "features.py"]
    assert sys.modules["coe"] is running
