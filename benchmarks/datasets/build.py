"""Download the benchmarks' data sets from their pinned public sources and convert them. `make bench-data` calls this.

    python -m benchmarks.datasets.build [--data FOLDER] [--only NAME ...] [--mirror URL] [--list]

Each data set becomes a subfolder, with its sources and licenses in SOURCE.md. A subfolder that exists is left as it is;
delete it to convert it again. Downloads are kept in the subfolder .downloads, so an interrupted run resumes.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import Iterable, Sequence
from pathlib import Path

from benchmarks import run
from benchmarks.datasets import (
    answer_logs,
    banking77,
    bfcl,
    cifar10,
    evouna,
    imagenet,
    karpenter,
    llm_speed,
    mlperf,
    mmlu_pro,
    timm,
    traces,
    zeroeval,
)
from benchmarks.datasets.dataset import DataSet, PinnedFile
from benchmarks.datasets.download import GITHUB, download, missing_files
from coe.errors import Unavailable

DATA_SETS = {
    data_set.name: data_set
    for data_set in (
        imagenet.DATA_SET,
        karpenter.DATA_SET,
        mlperf.DATA_SET,
        traces.DAYS,
        bfcl.DATA_SET,
        zeroeval.DATA_SET,
        mmlu_pro.DATA_SET,
        evouna.DATA_SET,
        banking77.QUESTIONS,
        banking77.TEACHERS,
        answer_logs.DATA_SET,
        cifar10.DATA_SET,
        timm.DATA_SET,
        llm_speed.DATA_SET,
        traces.AZURE_LLM,
    )
}
CACHE = ".downloads"


def select(names: Iterable[str], commands: Sequence[run.Command]) -> list[DataSet]:
    """Return the data sets with these names, and those that the benchmarks with these names read."""
    wanted = set(names)
    folders = wanted.union(*(command.folders for command in commands if command.name in wanted))
    return [data_set for name, data_set in DATA_SETS.items() if name in folders]


def build(data_set: DataSet, data: Path, base_url: str) -> None:
    """Download and convert a data set. Its folder appears only when it is complete.

    Raises:
        Unavailable: A download fails.
    """
    files = data_set.read_pins()
    print(f"{data_set.name}: {_describe(missing_files(files, data / CACHE))} to download", flush=True)
    downloads = download(files, data / CACHE, base_url)

    with tempfile.TemporaryDirectory(dir=data / CACHE) as staging:
        folder = Path(staging, data_set.name)
        folder.mkdir()
        data_set.convert(downloads, folder)
        notice = f"# {data_set.name}\n\nSelected and converted by `make bench-data` from:\n\n{data_set.credits()}"
        (folder / "SOURCE.md").write_text(notice, encoding="utf-8")
        folder.rename(data / data_set.name)

    print(f"{data_set.name}: wrote {data / data_set.name}; see its SOURCE.md for the licenses", flush=True)


def _describe(files: Sequence[PinnedFile]) -> str:
    size_mb = sum(file.size_bytes for file in files) / 1e6
    return f"{len(files)} {'file' if len(files) == 1 else 'files'}, {size_mb:.1f} MB"


def main(argv: list[str] | None = None) -> int:
    """Build the selected data sets, and return 1 if one of them fails."""
    commands = run.read_commands()
    names = [*DATA_SETS, *sorted({command.name for command in commands} - set(DATA_SETS))]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--data", type=Path, default=run.DEFAULT_DATA, help="the output folder (default: %(default)s)")
    parser.add_argument("--only", nargs="+", metavar="NAME", choices=names, help="names of data sets or of benchmarks")
    parser.add_argument("--mirror", metavar="URL", default=GITHUB, help="a server with URL/OWNER/NAME/COMMIT/PATH")
    parser.add_argument("--list", action="store_true", help="only list the sources, licenses and download sizes")
    args = parser.parse_args(argv)

    data_sets = select(args.only or DATA_SETS, commands)
    if not data_sets:
        print(f"{' '.join(args.only)}: no data is needed")

    failed = []
    for data_set in data_sets:
        if args.list:
            print(f"{data_set.name}: {_describe(data_set.read_pins())}\n{data_set.credits()}")
        elif (args.data / data_set.name).exists():
            print(f"{data_set.name}: {args.data / data_set.name} exists")
        else:
            try:
                build(data_set, args.data, args.mirror)
            except (Unavailable, OSError) as error:
                print(f"{data_set.name}: {error}", file=sys.stderr, flush=True)
                failed.append(data_set.name)

    if failed:
        print(f"Failed: {', '.join(failed)}. Complete downloads are kept for the next run.", file=sys.stderr)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
