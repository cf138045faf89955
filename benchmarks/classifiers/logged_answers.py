"""Time `coe check` on 4,000 logged answers and the configuration of an 8B model, whose weights do not exist.

    python -m benchmarks.classifiers.logged_answers --data FOLDER [--json OUT]

The log holds GPT-4's answers to Banking77, reduced to whether the intent concerns a card. The configuration is that of
Llama 3.1 8B, with SmolLM2's smaller vocabulary, because Llama's tokenizer needs a license: 7.4 billion parameters.
"""

import argparse
import resource
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pandas as pd

import coe
from benchmarks.figures import publish

TOKENIZER = "HuggingFaceTB/SmolLM2-135M-Instruct"
TOKENIZER_REVISION = "12fd25f77366fa6b3b4b768ec3050bf629380bac"
PROMPT = "Is this question about a card? Answer Yes or No. Question: {item}"
PROJECT = f"""
models:
  large:
    transformers: llama-8b
    precision: bfloat16
    prompt: "{PROMPT}"
    classes: {{card: "Yes", other: "No"}}
data: {{file: log.csv, answers: answer, classes: [card, other]}}
machines: [aws/c7i.xlarge, aws/g6e.xlarge, aws/p4d.24xlarge]
promise: {{differs: at most 2%, p99: 2 s, load: 1000/s}}
"""


def write_project(data: Path, folder: Path) -> None:
    """Write the project."""
    rows = pd.read_csv(data / "text_teachers/banking77_llm_answers.csv.gz").sample(4000, random_state=0)
    rows["answer"] = rows["gpt4"].str.contains("card").map({True: "Yes", False: "No"})
    rows[["text", "answer"]].to_csv(folder / "log.csv", index=False)
    (folder / "coe.yaml").write_text(PROJECT)
    write_llama_config(folder)


def write_llama_config(folder: Path) -> None:
    """Write the model's configuration and tokenizer into the subfolder `llama-8b`."""
    from transformers import AutoTokenizer, LlamaConfig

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


def measure(folder: Path) -> dict[str, object]:
    """Run `coe check`, and return its time, its memory and the large model's estimated rates."""
    started_s = time.monotonic()
    subprocess.run([sys.executable, "-m", "coe", "check", "--yes"], cwd=folder, check=True)
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    figures: dict[str, object] = {
        "seconds": round(time.monotonic() - started_s),
        "CPU seconds": round(usage.ru_utime + usage.ru_stime),
        "peak GB": round(usage.ru_maxrss * (1 if sys.platform == "darwin" else 1024) / 1e9, 2),
    }

    for profile in coe.open(folder).profiles().profiles:
        if profile.member == "large":
            items_per_s = max(timing.batch_size / timing.latency_p50_s for timing in profile.timings)
            figures[f"texts/s, {profile.accelerator}"] = round(items_per_s)
    return figures


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--data", type=Path, required=True)
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        write_project(args.data, folder)
        figures = measure(folder)
    publish("logged answers", [figures], args.json)


if __name__ == "__main__":
    main()
