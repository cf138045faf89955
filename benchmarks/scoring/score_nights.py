"""The requests and dollars of `coe score` on three nights, and its quotes against the bills.

python -m benchmarks.scoring.score_nights [--seeds 5] [--only NAME ...]

The table grows by 5% each night. The reference model is the tests' mock provider on loopback, which keeps its own bill
at an invented price. All texts are synthetic. A job that stops at its limit is resumed, and counted.
"""

from __future__ import annotations

import argparse
import json
import tempfile
from collections.abc import Callable
from contextlib import chdir
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pyarrow as arrow
from pyarrow import parquet

import coe
from coe.ledger.report.jobs import Estimate
from tests.scoring.provider import USD_PER_MILLION, Provider
from tests.support.threaded_server import listening

NIGHTS = 3
GROWTH = 0.05
DIFFERS = 0.02
WORD_WEIGHTS = np.random.default_rng(0).laplace(size=100)

SMALL_MODEL = """
import numpy as np

def small(texts):
    up = np.array([float(str(text).split()[-1]) for text in np.ravel(texts)])
    return np.stack([1 - up, up], axis=1)
"""


@dataclass(frozen=True)
class Scenario:
    """A kind of table. `review` returns a text and whether the reference model finds it positive."""

    rows: int
    review: Callable[[np.random.Generator], tuple[str, bool]]
    has_small_model: bool = False


def keyword_review(rng: np.random.Generator) -> tuple[str, bool]:
    """One word decides the class, which a student learns almost perfectly."""
    keyword = rng.choice(["great", "lovely", "broken", "awful"])
    return " ".join([*(f"w{word}" for word in rng.integers(300, size=8)), keyword]), keyword in ("great", "lovely")


def weighted_review(rng: np.random.Generator) -> tuple[str, bool]:
    """All words count, so a student is unsure about many texts."""
    words = rng.integers(len(WORD_WEIGHTS), size=rng.integers(4, 16))
    return " ".join(f"w{word}" for word in words), bool(WORD_WEIGHTS[words].sum() > 0)


def long_is_hard_review(rng: np.random.Generator) -> tuple[str, bool]:
    """The text ends with a small model's calibrated probability, which is nearer to a half the longer the text."""
    n_words = 1 + int(rng.lognormal(3, 0.9))
    up = 1 / (1 + np.exp(-np.clip(rng.normal() * 200 / n_words, -12, 12)))
    return f"{'lorem ' * n_words}{up:.5f}", bool(rng.random() < up)


SCENARIOS = {
    "keyword": Scenario(5000, keyword_review),
    "weighted": Scenario(8000, weighted_review),
    "long-is-hard": Scenario(8000, long_is_hard_review, has_small_model=True),
}


def write_project(address: str, scenario: Scenario) -> None:
    """Write a project with the hosted reference model, and either the small model or a student."""
    prices = {f"usd_per_million_{kind}_tokens": USD_PER_MILLION["big"] for kind in ("prompt", "completion")}
    models = {"big": {"openai": "big", "at": f"http://{address}/v1", "prompt": "{item}", "max_tokens": 5, **prices}}
    students = ["ngrams"]
    if scenario.has_small_model:
        Path("small_model.py").write_text(SMALL_MODEL)
        models["small"] = "small_model:small"
        students = False
    Path("coe.yaml").write_text(json.dumps({"models": models, "students": students, "machines": {"here": 0}}))


def run_night(provider: Provider, replies: dict[str, str], seed: int) -> dict[str, float]:
    """Score the table until the job finishes, and return its first quote and what the provider has billed."""
    parquet.write_table(arrow.table({"text": list(replies)}), "reviews.parquet")
    usd_before = provider.usd
    requests_before = provider.answered.total()
    quotes = []

    def confirm(estimate: Estimate) -> bool:
        if estimate.passes:
            spent_usd = provider.usd - usd_before
            quotes.append([spent_usd + usd for usd in (estimate.usd, estimate.low_usd, estimate.high_usd)])
        return not estimate.is_overrun

    options = {"differs": f"{DIFFERS:.0%} from big", "classes": ("down", "up"), "overwrite": True, "seed": seed}
    try:
        coe.score("reviews.parquet", "scored.parquet", confirm=confirm, **options)
    except coe.GateExceeded:
        coe.score("reviews.parquet", "scored.parquet", confirm=confirm, **options)

    answers = parquet.read_table("scored.parquet")["answer"].to_pylist()
    return {
        "requests": provider.answered.total() - requests_before,
        "usd": provider.usd - usd_before,
        **dict(zip(("quoted_usd", "low_usd", "high_usd"), quotes[0], strict=True)),
        "stops": len(quotes) - 1,
        "differing": float(np.mean(np.array(answers) != list(replies.values()))),
    }


def run_nights(scenario: Scenario, seed: int) -> list[dict[str, float]]:
    """Return the figures of each night in a new project."""
    rng = np.random.default_rng(seed)
    replies: dict[str, str] = {}
    provider = Provider()
    provider.reply = lambda _, text: replies[text]

    nights = []
    with tempfile.TemporaryDirectory() as folder, chdir(folder), listening(provider.app) as address:
        write_project(address, scenario)
        for night in range(NIGHTS):
            while len(replies) < round(scenario.rows * (1 + GROWTH) ** night):
                text, is_up = scenario.review(rng)
                replies[f"r{len(replies)} {text}"] = "up" if is_up else "down"
            nights.append(run_night(provider, replies, seed))
    return nights


def print_summary(name: str, runs: list[list[dict[str, float]]]) -> None:
    """Print each night's means over the seeds, with the extremes of the ratios."""
    first_usd = np.array([nights[0]["usd"] for nights in runs])
    print(f"{name}, {SCENARIOS[name].rows:,} rows, {len(runs)} seeds")

    for night in range(NIGHTS):
        figures = {key: np.array([nights[night][key] for nights in runs]) for key in runs[0][0]}
        usd = figures["usd"]
        of_first = usd / first_usd
        of_quote = usd / figures["quoted_usd"]
        in_range = (figures["low_usd"] <= usd) & (usd <= figures["high_usd"])
        print(
            f"  night {night + 1}: {figures['requests'].mean():,.0f} requests, ${usd.mean():.3f}, "
            f"{of_first.mean():.1%} of night 1 ({of_first.min():.1%} to {of_first.max():.1%}); "
            f"bill/quote {of_quote.min():.2f} to {of_quote.max():.2f}, {(abs(of_quote - 1) <= 0.15).sum()} within 15%, "
            f"{in_range.sum()} in range, {figures['stops'].sum()} stops; "
            f"at most {figures['differing'].max():.2%} differ",
            flush=True,
        )


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n")[0])
    parser.add_argument("--seeds", type=int, default=5)
    parser.add_argument("--only", nargs="+", choices=SCENARIOS, default=list(SCENARIOS))
    parser.add_argument("--json", type=Path)
    args = parser.parse_args()

    results = {}
    for name in args.only:
        results[name] = [run_nights(SCENARIOS[name], seed) for seed in range(args.seeds)]
        print_summary(name, results[name])
        if args.json:
            args.json.write_text(json.dumps(results, indent=1))


if __name__ == "__main__":
    main()
