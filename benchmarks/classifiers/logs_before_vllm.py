"""What the defaults of `coe check` save before an 8B model in vLLM, on each log of a real language model.

    python -m benchmarks.classifiers.logs_before_vllm --data FOLDER [--only LOG ...] [--rows 4000] [--splits 0 1 2]
        [--work FOLDER] [--json OUT]

A project names only the server, its log, the instance types and the guarantee. The logs come from larger models, and
are priced as if Llama 3.1 8B had written them. No server runs, so all GPU speeds are estimates.

Each split keeps up to 700 rows outside the project. The certified cascade answers those, and is priced for their
escalations. Projects with the same texts share their embeddings, so only the first one has the time of a first check.
Projects that the work folder has are not checked again.

A project also limits the recall of a rare class. The main figures are without that further guarantee, and the last one
is with it.
"""

from __future__ import annotations

import argparse
import math
import resource
import shutil
import subprocess
import sys
from dataclasses import replace
from operator import truediv
from pathlib import Path

import numpy as np
import pandas as pd
import yaml
from transformers import AutoTokenizer, LlamaConfig

import coe
from benchmarks.figures import publish
from coe.cascade.evaluate import route, routing_stats
from coe.cli.console import quiet_solver
from coe.cost.model import HOURS_PER_MONTH
from coe.io.data.dataset import DataSet
from coe.members.embedding_store import storing_embeddings
from coe.placement.corrections import reweighted
from coe.placement.request import PlanRequest
from coe.placement.schedule import schedule
from coe.project.stages.error_budget import LOOKS_FILE, SAMPLES_FILE
from coe.project.stages.plans import PLAN_FILE
from coe.project.store_entries import EMBEDDINGS
from coe.types import ABSTAINED, Cascade
from coe.types.observations import ObservedReach
from coe.types.tables import PredictionTable
from deployments.measuring import log

LOGS = {
    "hate speech, Llama 2": ("text_logs/hate_speech.csv.gz", "llama2"),
    "hate speech, GPT-3.5": ("text_logs/hate_speech.csv.gz", "gpt35"),
    "emotions, Llama 2": ("text_logs/emotions.csv.gz", "llama2"),
    "emotions, GPT-3.5": ("text_logs/emotions.csv.gz", "gpt35"),
    "financial news, Mixtral": ("text_logs/financial_news.csv.gz", "mixtral"),
    "Banking77, GPT-4": ("text_teachers/banking77_llm_answers.csv.gz", "gpt4"),
    "Banking77, GPT-3.5": ("text_teachers/banking77_llm_answers.csv.gz", "gpt35"),
}
WORK = Path(".cache/logs")
ROWS = 4000
OUTSIDE_ROWS = 700
MAX_OUTSIDE_SHARE = 0.15
LOAD_PER_S = 1000
OTHER_LOADS_PER_S = (100, 5000)
PROMPT = "Answer with exactly one of these classes: {classes}. Text: {item}"
MACHINES = ["aws/c7i.xlarge", "aws/g4dn.xlarge", "aws/g6.xlarge", "aws/g6e.xlarge"]
VLLM = "vllm serve llama-8b --port {port} --max-model-len 4096"
TOKENIZER = "HuggingFaceTB/SmolLM2-135M-Instruct"
TOKENIZER_REVISION = "12fd25f77366fa6b3b4b768ec3050bf629380bac"


def split_log(path: Path, column: str, max_rows: int, seed: int) -> tuple[pd.DataFrame, pd.DataFrame]:
    """Return a random sample of a log, and the rows outside it. Rows without an answer stay, as in a real log."""
    rows = pd.read_csv(path).rename(columns={column: "answer"})
    rows = rows.loc[: rows["answer"].last_valid_index()]  # GPT-3.5 did not get the last questions of Banking77
    rows = rows.sample(frac=1, random_state=0).head(max_rows + OUTSIDE_ROWS).drop_duplicates("text")

    rows = rows[["text", "answer"]].sample(frac=1, random_state=seed)
    outside_rows = min(OUTSIDE_ROWS, round(MAX_OUTSIDE_SHARE * len(rows)))
    return rows.iloc[outside_rows:], rows.iloc[:outside_rows]


def write_llama_config(folder: Path) -> None:
    """Write the configuration of Llama 3.1 8B into the subfolder `llama-8b`.

    Llama's tokenizer needs a license, so this has SmolLM2's smaller vocabulary, and 7.4 billion parameters.
    """
    LlamaConfig(
        architectures=["LlamaForCausalLM"],
        vocab_size=49_152,
        hidden_size=4096,
        intermediate_size=14_336,
        num_hidden_layers=32,
        num_attention_heads=32,
        num_key_value_heads=8,
        max_position_embeddings=131_072,
    ).save_pretrained(folder / "llama-8b")

    tokenizer = AutoTokenizer.from_pretrained(TOKENIZER, revision=TOKENIZER_REVISION)
    tokenizer.save_pretrained(folder / "llama-8b")


def write_project(folder: Path, rows: pd.DataFrame) -> None:
    """Write a project that leaves the students, the cascade and the placement to `coe`."""
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    write_llama_config(folder)
    rows.to_csv(folder / "log.csv", index=False)

    settings = {
        "models": {"large": {"serve": VLLM, "prompt": PROMPT}},
        "data": {"file": "log.csv", "answers": "answer", "classes": sorted(set(rows["answer"].dropna()))},
        "machines": MACHINES,
        "promise": {"differs": "at most 5%", "p99": "2 s", "load": f"{LOAD_PER_S}/s"},
    }
    (folder / "coe.yaml").write_text(yaml.safe_dump(settings, sort_keys=False))


def run_check(folder: Path, shared_embeddings: Path) -> float:
    """Run `coe check` with the embeddings of earlier projects, add its own to those, and return its CPU seconds."""
    own_embeddings = folder / ".coe" / EMBEDDINGS
    shared_embeddings.mkdir(parents=True, exist_ok=True)
    shutil.copytree(shared_embeddings, own_embeddings)

    started_s = _children_cpu_s()
    with (folder / "check.txt").open("w") as output:
        subprocess.run([sys.executable, "-m", "coe", "check", "--yes"], cwd=folder, stdout=output, check=True)
    cpu_s = _children_cpu_s() - started_s

    for path in own_embeddings.glob("*.npz"):
        _add_embeddings(path, shared_embeddings)
    return cpu_s


def _children_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def _add_embeddings(path: Path, folder: Path) -> None:
    """Copy the embeddings of a file that a folder lacks for the same encoder."""
    known = [np.load(other)["keys"] for other in folder.glob(f"{path.name.rpartition('-')[0]}-*.npz")]
    arrays = dict(np.load(path))

    is_new = ~np.isin(arrays["keys"], np.concatenate([arrays["keys"][:0], *known]))
    if is_new.any():
        np.savez(folder / path.name, **arrays | {name: arrays[name][is_new] for name in ("keys", "vectors")})


def predict_outside(project: coe.Project, cascade: Cascade, rows: pd.DataFrame, embeddings: Path) -> PredictionTable:
    """Return the outputs of a cascade's models for rows outside the project. The log has those of `large`."""
    classes = project.pool.classes
    answers = np.array([classes.index(name) if name in classes else ABSTAINED for name in rows["answer"]])
    items = np.arange(len(rows)).astype(np.str_)
    labels = np.maximum(answers, 0)
    splits = np.full(len(rows), "test")
    table = PredictionTable(("large",), classes, items, labels, splits, answers[:, None])

    students = tuple(project.pool.member(name) for name in cascade.members if name != "large")
    if not students:
        return table

    data = DataSet(rows[["text"]].to_numpy(dtype=object), labels, items, splits, classes, sample="traffic")
    with storing_embeddings(embeddings):
        return table.beside(coe.predict(project.pool.model_copy(update={"members": students}), project.folder, data))


def rents_usd(request: PlanRequest) -> tuple[float, float]:
    """Return the monthly rents of a request's plan and of its baseline."""
    plan = schedule(replace(request, has_details=False, has_reasons=False, progress=None))
    assert plan.baseline is not None
    return (
        HOURS_PER_MONTH * plan.cost.usd_per_hour_allocation,
        HOURS_PER_MONTH * plan.baseline.cost.usd_per_hour_allocation,
    )


def _folders(name: str, work: Path, *settings: int) -> tuple[Path, Path]:
    """Return the folder of a project, and that of the embeddings of its texts."""
    file, column = LOGS[name]
    texts = Path(file).name.partition(".")[0]
    return work / "-".join([texts, column, *map(str, settings)]), work / "embeddings" / texts


def price_outside(folder: Path, outside: pd.DataFrame, embeddings: Path) -> dict[str, object]:
    """Return what a project's plan does on rows outside it."""
    project = coe.open(folder)
    cascade = project.stages.plans.plan(is_brief=True).cascade.unmonitored
    table = predict_outside(project, cascade, outside, embeddings)
    routing = route(cascade, table)
    stats = routing_stats(cascade, routing, table)

    request = project.stages.plans.request(project.cascades())
    reach = ObservedReach(cascade=cascade, reach=stats.reach, queries=len(table))
    request = replace(request, sample=reweighted(request.sample, [reach]))
    rent_usd, baseline_usd = rents_usd(request.for_cascades(cascade))

    is_early = routing.tier < len(cascade.tiers) - ("large" in cascade.members)
    return {
        "escalated": float(1 - is_early.mean()),
        "differs": float((is_early & (routing.answer != table.answers[:, 0])).mean()),
        "rent": rent_usd,
        "baseline": baseline_usd,
        "share": rent_usd / baseline_usd,
        **{f"at {load:,}/s": truediv(*rents_usd(request.at_load(load))) for load in OTHER_LOADS_PER_S},
        "cascade": cascade.in_words,
    }


def copy_without_recall_limits(folder: Path) -> Path:
    """Return a project with the same students and only the overall guarantee, whose rows have not been tested."""
    copy = folder.with_name(f"{folder.name}-overall")
    if not copy.exists():
        shutil.copytree(folder, copy, ignore=shutil.ignore_patterns(LOOKS_FILE, SAMPLES_FILE))

    settings = yaml.safe_load((folder / "coe.yaml").read_text())
    settings["promise"]["each_class"] = None
    (copy / "coe.yaml").write_text(yaml.safe_dump(settings, sort_keys=False))
    return copy


def measure(name: str, data: Path, work: Path, max_rows: int, seed: int) -> dict[str, object]:
    """Return the figures of one split of a log."""
    file, column = LOGS[name]
    folder, embeddings = _folders(name, work, max_rows, seed)
    inside, outside = split_log(data / file, column, max_rows, seed)

    check_s = math.nan
    if not (folder / ".coe" / PLAN_FILE).exists():
        write_project(folder, inside)
        check_s = run_check(folder, embeddings)

    as_written = overall = price_outside(folder, outside, embeddings)
    if limits := coe.open(folder).front().max_class_loss:
        overall = price_outside(copy_without_recall_limits(folder), outside, embeddings)

    row = {"log": name, "split": seed, "rows": len(inside), **overall, "check, CPU s": check_s}
    row |= {"limits on recall": len(limits or ()), "share with them": as_written["share"]}
    log(str(row))
    return row


def main() -> None:
    """Publish each split, and the means of each log."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--data", type=Path, required=True)
    parser.add_argument("--only", nargs="+", choices=list(LOGS), default=list(LOGS), metavar="LOG")
    parser.add_argument("--rows", type=int, default=ROWS, help="the most rows of a project")
    parser.add_argument("--splits", type=int, nargs="+", default=[0, 1, 2], help="their seeds")
    parser.add_argument("--work", type=Path, default=WORK, help="the folder for the projects")
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    work = args.work.resolve()
    with quiet_solver():
        rows = [measure(name, args.data, work, args.rows, seed) for name in args.only for seed in args.splits]

    means = pd.DataFrame(rows).groupby("log", sort=False).mean(numeric_only=True).reset_index()
    rows += means.assign(split="mean", cascade="").to_dict("records")
    publish("logs before vLLM", rows, args.json)


if __name__ == "__main__":
    main()
