"""An unsupported Python or system is named before anything is installed."""

import platform
import runpy
import tomllib
from pathlib import Path

import pytest
from packaging.specifiers import SpecifierSet

ROOT = Path(__file__).parents[2]
DEBIAN = {"system": "Linux", "machine": "x86_64", "libc_ver": ("glibc", "2.36"), "python_version": "3.14.2"}
MAC = {"system": "Darwin", "machine": "arm64", "mac_ver": ("14.0",)}


def check(monkeypatch, **facts):
    """Return the message of the Makefile's check on such a system, or 0."""
    for name, value in (DEBIAN | facts).items():
        monkeypatch.setattr(platform, name, lambda value=value: value)

    with pytest.raises(SystemExit) as stopped:
        runpy.run_path(str(ROOT / ".ci" / "check_system.py"), run_name="__main__")
    return stopped.value.code


@pytest.mark.parametrize("facts", [DEBIAN, MAC, {"machine": "aarch64"}])
def test_supported_system_passes(monkeypatch, facts):
    assert check(monkeypatch, **facts) == 0


@pytest.mark.parametrize(
    ("facts", "named"),
    [
        ({"python_version": "3.13.9"}, "is 3.13.9"),
        ({"python_version": "3.15.0rc1"}, "is 3.15.0rc1"),
        (MAC | {"mac_ver": ("13.6.1",)}, "macOS 13.6.1"),
        (MAC | {"machine": "x86_64"}, "on x86_64"),
        ({"libc_ver": ("glibc", "2.17")}, "glibc 2.17"),
        ({"libc_ver": ("", "")}, "no glibc"),
        ({"system": "Windows"}, "WSL 2"),
    ],
)
def test_unsupported_system_is_named(monkeypatch, facts, named):
    assert named in check(monkeypatch, **facts)


@pytest.mark.parametrize("version", [f"3.{minor}.{patch}" for minor in range(12, 17) for patch in (1, 2)])
def test_make_and_pip_accept_the_same_pythons(monkeypatch, version):
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    is_accepted = check(monkeypatch, python_version=version) == 0
    assert is_accepted == (version in SpecifierSet(project["requires-python"]))
