"""Stop before anything is installed if this Python or this system is not supported.

The limits are those of the wheels in constraints.txt. This script must also run on old versions of Python 3.
"""

import importlib.util
import platform
import sys

OLDEST_PYTHON = (3, 14, 2)
UNSUPPORTED_PYTHON = (3, 15)
OLDEST_MACOS = (14,)
OLDEST_GLIBC = (2, 28)


def version_of(text: str) -> "tuple[int, ...]":  # noqa: UP037  # Python 3.8 cannot evaluate it
    return tuple(int(part) for part in text.split(".") if part.isdigit())


def python_problem() -> str:
    version = platform.python_version()
    if not OLDEST_PYTHON <= version_of(version) < UNSUPPORTED_PYTHON:
        return (
            f"coe needs Python 3.14, from 3.14.2 on, but {sys.executable} is {version}. "
            "Install the latest python3.14 on the PATH, remove .venv if it exists, and run make again."
        )

    if importlib.util.find_spec("ensurepip") is None:
        remedy = "On Debian or Ubuntu, run: sudo apt install python3.14-venv"
        return f"{sys.executable} cannot create environments. {remedy}"
    return ""


def system_problem() -> str:
    system = platform.system()
    machine = platform.machine()

    if system == "Darwin":
        release = platform.mac_ver()[0]
        if machine == "arm64" and version_of(release) >= OLDEST_MACOS:
            return ""
        return (
            f"coe needs macOS 14 or newer and an arm64 Python, but this is macOS {release} on {machine}. "
            "Use a Linux container, such as python:3.14."
        )

    if system == "Linux":
        library, release = platform.libc_ver()
        if machine in ("x86_64", "aarch64") and library == "glibc" and version_of(release) >= OLDEST_GLIBC:
            return ""
        installed = f"glibc {release}" if library == "glibc" else "no glibc"
        return (
            f"coe needs Linux on x86_64 or aarch64 with glibc 2.28 or newer, but this is {machine} with {installed}. "
            "Use a container, such as python:3.14."
        )

    return f"coe needs Linux or macOS, but this is {system}. On Windows, use WSL 2."


if __name__ == "__main__":
    sys.exit(system_problem() or python_problem() or 0)
