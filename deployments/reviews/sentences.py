"""The Sentiment Labelled Sentences data set: 3,000 sentences from reviews of products, films and restaurants.

By Dimitrios Kotzias, Misha Denil, Nando de Freitas and Padhraic Smyth, "From Group to Individual Labels using Deep
Features", KDD 2015. UCI Machine Learning Repository, https://doi.org/10.24432/C57604, CC BY 4.0.
"""

from __future__ import annotations

import csv
import gzip
import hashlib
import io
import zipfile
from pathlib import Path

import httpx

from coe.errors import InvalidInput, Problem, Unavailable
from deployments.measuring import log

URL = "https://archive.ics.uci.edu/static/public/331/sentiment+labelled+sentences.zip"
ARCHIVE_FOLDER = "sentiment labelled sentences"
SHA256 = {
    "amazon_cells_labelled.txt": "47003fc0a0d4840b00e96e715b6189bad09e7443a3da41c4cbe12ffc79f86ae3",
    "imdb_labelled.txt": "aef2e49e3da25714d61175e3a6e68eeef74a20a2f914318dc3be9947ea86512d",
    "yelp_labelled.txt": "c76468b7b5c6e56a0804d728345c5f84aa2142ddb214420f61cc9cfd4c00d2ea",
}
TABLE = "review_sentences.csv.gz"
"""The same data set as one table, as the benchmarks read it."""
REMEDY = "unpack the archive into a folder yourself, and repeat the make command with SENTENCES=FOLDER"
CREDIT = "sentences by Kotzias, Denil, de Freitas and Smyth (KDD 2015), CC BY 4.0"


def download(folder: Path, url: str = URL) -> None:
    """Write the data set's files into a folder, unless it already has them.

    Raises:
        Unavailable: The download fails, or a file does not have its checksum. Nothing is written then.
    """
    if all((folder / name).is_file() and _is_intact(name, (folder / name).read_bytes()) for name in SHA256):
        return

    try:
        response = httpx.get(url, follow_redirects=True, timeout=60).raise_for_status()
        with zipfile.ZipFile(io.BytesIO(response.content)) as archive:
            contents = {name: archive.read(f"{ARCHIVE_FOLDER}/{name}") for name in SHA256}
    except (httpx.HTTPError, zipfile.BadZipFile, KeyError) as error:
        reason = str(error).partition("\n")[0] or type(error).__name__
        raise Unavailable(f"cannot download {url} ({reason}); {REMEDY}") from error

    for name, content in contents.items():
        if not _is_intact(name, content):
            raise Unavailable(f"{name} in {url} does not have the SHA-256 {SHA256[name]}; {REMEDY}")

    folder.mkdir(parents=True, exist_ok=True)
    for name, content in contents.items():
        (folder / name).write_bytes(content)


def fetch(folder: Path) -> Path:
    """Download the data set into a folder, with a progress message, and return the folder."""
    log(f"fetching {URL}")
    download(folder)
    return folder


def read(folder: Path) -> list[str]:
    """Return the sentences of `read_labeled` without their labels."""
    return list(read_labeled(folder))


def read_labeled(folder: Path) -> dict[str, bool]:
    """Return the distinct sentences in a folder, each with whether it is positive.

    Sentences that differ only in case or spacing count as one, so that none is both trained on and served as new.

    Raises:
        InvalidInput: The folder has neither the data set's files nor its table.
    """
    if (folder / ARCHIVE_FOLDER).is_dir():
        folder = folder / ARCHIVE_FOLDER

    if all((folder / name).is_file() for name in SHA256):
        # Some sentences contain U+0085, which `splitlines` would take for the end of a line.
        lines = [line for name in SHA256 for line in (folder / name).read_text("utf-8-sig").split("\n")]
        sentences = [(line.rpartition("\t")[0], line.rstrip().endswith("1")) for line in lines]
    elif (folder / TABLE).is_file():
        with gzip.open(folder / TABLE, "rt", encoding="utf-8", newline="") as file:
            sentences = [(row["text"], row["label"] == "POSITIVE") for row in csv.DictReader(file)]
    else:
        rule = f"must contain {', '.join(SHA256)}"
        raise InvalidInput(Problem(str(folder), rule, remedy=f"unpack {URL} there"))

    distinct = {" ".join(text.lower().split()): (text.strip(), label) for text, label in sentences if text.strip()}
    return dict(distinct.values())


def _is_intact(name: str, content: bytes) -> bool:
    return hashlib.sha256(content).hexdigest() == SHA256[name]
