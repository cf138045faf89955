"""Run the commands of docs/about/benchmarks.md and benchmarks/README.md in turn. `make bench` calls this.

    python -m benchmarks.run [--data FOLDER] [--only NAME ...] [--list] [--out FOLDER]

The commands are the lines of the pages' `sh` blocks. `--only` selects them by the last part of their module's name, or
by the comment `# ONLY=NAME` if a line has one. `make bench-data` fills the default data folder.

A command is skipped if a data folder, a package, a GPU or an environment variable that it needs is missing. The
summary lists what passed, what was skipped and why, and what failed. The exit code is 1 if a command failed.
"""

from __future__ import annotations

import argparse
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from string import Template

from benchmarks.gpu.machine import gpu_name

ROOT = Path(__file__).parents[1]
PAGE = ROOT / "docs/about/benchmarks.md"
README = ROOT / "benchmarks/README.md"
PREFIX = ["python", "-m"]
GPU_PACKAGE = "benchmarks.gpu."
DEFAULT_DATA = Path(".cache/data")

_PLACEMENT = ("vision_imagenet", "prices_cloud", "throughput_mlperf")
FOLDERS: Mapping[str, tuple[str, ...]] = {
    "gpu_estimates": ("throughput_timm",),
    "heterogeneous": _PLACEMENT,
    "logs_before_vllm": ("text_logs", "text_teachers"),
    "learned": ("vision_imagenet",),
    "llm_speed": ("llm_speed",),
    "peaks": ("text_teachers", "trace_days", "vision_imagenet"),
    "placement": _PLACEMENT,
    "roofline": ("throughput_timm", "throughput_mlperf"),
    "shared_fleets": ("trace_days",),
}
"""The folders that a benchmark reads when it gets `$DATA` itself. A command that names `$DATA/FOLDER` needs only that folder."""
PACKAGES: Mapping[str, tuple[str, ...]] = {
    "unfitted_gpu_times": ("torch",),
    "logs_before_vllm": ("onnxruntime", "transformers"),
    "network_speed": ("timm", "transformers"),
    "packed_texts": ("transformers",),
    "text_host_time": ("transformers",),
    "placement": ("pulp",),
    "served_ensemble": ("transformers",),
}
"""Packages that a benchmark needs beyond those of `make demo`."""


@dataclass(frozen=True)
class Command:
    """One line of the page."""

    line: str

    @property
    def words(self) -> list[str]:
        """The arguments, with variables not yet expanded."""
        return shlex.split(self.line, comments=True)

    @property
    def module(self) -> str:
        """The benchmark's module."""
        return self.words[2]

    @property
    def name(self) -> str:
        """The name for `--only`: the one in the line's comment, or else the module without its package."""
        comment = re.search(r"# ONLY=(\w+)$", self.line)
        return comment[1] if comment else self.module.rpartition(".")[2]

    @property
    def folders(self) -> list[str]:
        """The data sets that the command reads."""
        if "$DATA" in self.words:
            return list(FOLDERS.get(self.name, ()))
        return list(dict.fromkeys(word.split("/")[1] for word in self.words if word.startswith("$DATA/")))

    def missing(self, variables: Mapping[str, str]) -> list[str]:
        """The variables, data folders and packages that this command needs and does not find."""
        used = dict.fromkeys(name for word in self.words for name in Template(word).get_identifiers())
        missing = [f"{name} is not set" for name in used if not variables.get(name)]
        data = Path(variables["DATA"])
        if absent := [str(data / name) for name in self.folders if not (data / name).is_dir()]:
            option = "" if data == DEFAULT_DATA else f" DATA={shlex.quote(str(data))}"
            missing.append(f"no folder {', '.join(absent)}; run: make bench-data ONLY={self.name}{option}")
        if self.module.startswith(GPU_PACKAGE) and not gpu_name():
            missing.append("torch finds no GPU; on a machine with one, run: make bench-gpu")
        return missing + [f"{name} is not installed" for name in PACKAGES.get(self.name, ()) if not find_spec(name)]

    def run(self, variables: Mapping[str, str], log: Path) -> int:
        """Run with this interpreter, copy the standard output to `log`, and return the exit code."""
        arguments = [sys.executable, "-u", *(Template(word).substitute(variables) for word in self.words[1:])]
        with subprocess.Popen(arguments, stdout=subprocess.PIPE, text=True) as process, log.open("w") as file:
            assert process.stdout is not None
            file.write(f"$ {self.line}\n")
            for line in process.stdout:
                print(line, end="", flush=True)
                file.write(line)
        return process.returncode


def commands(page: str) -> list[Command]:
    """The `python -m` lines of a page's `sh` blocks, in order, each once. A backslash continues a line."""
    page = re.sub(r" \\\n *", " ", page)
    blocks = re.findall(r"^```sh\n(.*?)^```", page, flags=re.MULTILINE | re.DOTALL)
    lines = (line.strip() for block in blocks for line in block.splitlines())
    return [Command(line) for line in dict.fromkeys(lines) if line.split()[:2] == PREFIX]


def read_commands(*pages: Path) -> list[Command]:
    """Return the commands of some pages; by default, those of all benchmarks."""
    return commands("\n".join(page.read_text(encoding="utf-8") for page in pages or (PAGE, README)))


def main(argv: list[str] | None = None, *pages: Path) -> int:
    """Run the pages' commands and print the summary."""
    every = read_commands(*pages)
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--data", type=Path, help=f"$DATA, the folder of the data sets (default: {DEFAULT_DATA})")
    parser.add_argument(
        "--only", nargs="+", metavar="NAME", choices=sorted({c.name for c in every}), help="run only these benchmarks"
    )
    parser.add_argument("--list", action="store_true", help="only list what would run and what would be skipped")
    parser.add_argument("--out", type=Path, default=Path(".coe/benchmarks"), help="folder for each command's output")
    args = parser.parse_args(argv)
    data = args.data or os.environ.get("DATA")
    if data and not Path(data).is_dir():
        parser.error(f"DATA must be a folder, got {data}; `make bench-data` creates it")
    variables = {**os.environ, "DATA": str(data or DEFAULT_DATA)}

    passed, skipped, failed = list[str](), list[str](), list[str]()
    for number, command in enumerate(every, 1):
        if args.only and command.name not in args.only:
            continue
        if missing := command.missing(variables):
            skipped.append(f"{command.line}\n      {'; '.join(missing)}")
        elif args.list:
            passed.append(command.line)
        else:
            print(f"\n$ {command.line}", flush=True)
            args.out.mkdir(parents=True, exist_ok=True)
            if code := command.run(variables, args.out / f"{number:02}-{command.name}.txt"):
                failed.append(f"{command.line}\n      exit code {code}")
            else:
                passed.append(command.line)
    for title, lines in (("Would run" if args.list else "Passed", passed), ("Skipped", skipped), ("Failed", failed)):
        print(f"\n{title}: {len(lines)}", *lines, sep="\n  ")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
