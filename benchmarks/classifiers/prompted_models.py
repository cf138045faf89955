"""Compare the torch runner of language models with greedy generation, with vLLM, and with published rates.

    python -m benchmarks.classifiers.prompted_models agreement --data FOLDER [--json OUT]
    python -m benchmarks.classifiers.prompted_models speed --data FOLDER [--vllm COMMAND] [--json OUT]
    python -m benchmarks.classifiers.prompted_models estimate --data FOLDER [--json OUT]

`COMMAND` starts vLLM with SmolLM2-135M-Instruct in float32 on one thread, with ``{port}`` for its port. Times are CPU
times, and every round has new texts, so that no cache holds one.
"""

import argparse
import re
import shlex
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import numpy as np
import pandas as pd
import psutil
import yaml

import coe
from benchmarks.classifiers import logged_answers
from benchmarks.figures import publish
from coe.members.base import Checked, make_runner
from coe.members.predict import answered
from coe.project.hub_proposal import DECODER_PROMPT, ENCODER_PROMPT, REPLY_START

SMOL = {"model": logged_answers.TOKENIZER, "revision": logged_answers.TOKENIZER_REVISION}
FLAN = {"model": "google/flan-t5-small", "revision": "0fc9ddf78a1e988dac52e2dac162b0ede4fd74ab"}
SENTIMENTS = ["negative", "positive"]
TUNING_ROWS = 600
"""The first review sentences, among which the prompt of `coe init` was chosen."""
COMPARED_ROWS = 100
BATCH_ROWS = 32
ROUNDS = 2
POLICY_TOKENS = 500
START_S = 300

Entry = dict[str, Any]


def runner_of(entry: Entry, words: Sequence[str]) -> Checked:
    """Return the loaded runner of a model on the Hub."""
    options = {key: value for key, value in entry.items() if key != "model"}
    member = coe.Member(name="large", runner="transformers", model=entry["model"], options=options)
    pool = coe.Pool(classes=tuple(words), input_shape=(1,), input_dtype="text", members=(member,))
    runner = make_runner(member, pool, Path())
    runner.load()
    return runner


def classify(runner: Checked, texts: Sequence[str]) -> list[int]:
    """Return our answers."""
    reply = runner.ask(np.array(texts, dtype=object)[:, None])
    return list(answered(reply.probs, reply.answers))


def prompt_of(entry: Entry, words: Sequence[str], text: str) -> str:
    """Return the user's message."""
    return str(entry["prompt"]).replace("{classes}", ", ".join(words)).replace("{item}", text)


def banking(data: Path) -> tuple[list[str], list[str]]:
    """Return Banking77's questions in random order, and its 77 intents."""
    rows = pd.read_csv(data / "text_teachers/banking77_llm_answers.csv.gz").drop_duplicates("text")
    names = sorted(name.lower().replace("_", " ").rstrip("?") for name in rows["category"].unique())
    return rows["text"].sample(frac=1, random_state=0).tolist(), names


# --- Agreement --------------------------------------------------------------------------------------------------------


def generate(entry: Entry, words: Sequence[str], texts: Sequence[str]) -> list[str]:
    """Return the greedy replies from `transformers` alone."""
    import torch
    import transformers

    is_decoder = entry["model"] == SMOL["model"]
    pinned = {"pretrained_model_name_or_path": entry["model"], "revision": entry["revision"]}
    tokenizer = transformers.AutoTokenizer.from_pretrained(**pinned, padding_side="left" if is_decoder else "right")
    auto = transformers.AutoModelForCausalLM if is_decoder else transformers.AutoModelForSeq2SeqLM
    model = auto.from_pretrained(**pinned, dtype=torch.float32)

    prompts = [prompt_of(entry, words, text) for text in texts]
    if is_decoder and entry.get("chat", True):
        chats = [[{"role": "user", "content": prompt}] for prompt in prompts]
        prompts = tokenizer.apply_chat_template(chats, tokenize=False, add_generation_prompt=True)

    replies = []
    for start in range(0, len(prompts), BATCH_ROWS):
        batch = [prompt + entry.get("reply_start", "") for prompt in prompts[start : start + BATCH_ROWS]]
        inputs = tokenizer(batch, padding=True, return_tensors="pt")
        output = model.generate(**inputs, max_new_tokens=10, do_sample=False)
        replies += tokenizer.batch_decode(output[:, inputs.input_ids.shape[1] * is_decoder :], skip_special_tokens=True)
    return replies


def written_class(reply: str, words: Sequence[str]) -> int | None:
    """Return the class whose name a reply begins with, in any letter case."""
    named = [word for word in words if re.match(rf"\W*{re.escape(word)}\b", reply, re.IGNORECASE)]
    return words.index(max(named, key=len)) if named else None


def measure_agreement(data: Path, only: str) -> Iterator[dict[str, object]]:
    """Yield, for each prompt, how often our answer is the class that the model writes."""
    reviews = pd.read_csv(data / "text_teachers/review_sentences.csv.gz").drop_duplicates("text")[TUNING_ROWS:]
    reviews = reviews.sample(COMPARED_ROWS, random_state=0)
    questions, intents = banking(data)

    of_smol = SMOL | {"prompt": DECODER_PROMPT, "reply_start": REPLY_START, "decoding": "greedy"}
    of_flan = FLAN | {"prompt": ENCODER_PROMPT, "decoding": "greedy"}
    without_chat = SMOL | {"prompt": DECODER_PROMPT + "\nClass:", "chat": False}
    cases = {
        "SmolLM2, init": (of_smol, SENTIMENTS, reviews["text"].tolist()),
        "SmolLM2, no chat": (without_chat, SENTIMENTS, reviews["text"].tolist()),
        "SmolLM2, 10 intents": (of_smol, intents[10:20], questions[:COMPARED_ROWS]),
        "Flan-T5, init": (of_flan, SENTIMENTS, reviews["text"].tolist()),
        "Flan-T5, 10 intents": (of_flan | {"decoding": "likelihood"}, intents[10:20], questions[:COMPARED_ROWS]),
    }
    for name, (entry, words, texts) in cases.items():
        if not re.search(only, name):
            continue

        with closing(runner_of(entry, words)) as runner:
            ours = classify(runner, texts)
        written = [written_class(reply, words) for reply in generate(entry, words, texts)]

        pairs = [(answer, own) for answer, own in zip(ours, written, strict=True) if own is not None]
        row = {"model": name, "writes a class": len(pairs), "equal": sum(answer == own for answer, own in pairs)}
        accuracy = np.mean(ours == (reviews["label"] == "POSITIVE")) if words == SENTIMENTS else None
        yield row | {"accuracy": "" if accuracy is None else f"{accuracy:.1%}"}


# --- Speed ------------------------------------------------------------------------------------------------------------


def policy(intents: Sequence[str]) -> str:
    """Return instructions of `POLICY_TOKENS` tokens."""
    from transformers import AutoTokenizer

    tokenizer = AutoTokenizer.from_pretrained(SMOL["model"], revision=SMOL["revision"])
    rules = " ".join(f"A question about {name} must be answered politely." for name in intents)
    return str(tokenizer.decode(tokenizer(rules).input_ids[:POLICY_TOKENS]))


def speed_cases(intents: list[str]) -> dict[str, tuple[Entry, list[str]]]:
    """Return the entry that `coe init` proposes, with and without a policy and many class names."""
    plain = SMOL | {"prompt": DECODER_PROMPT, "reply_start": REPLY_START, "decoding": "greedy"}
    return {
        "two words": (plain, ["card", "other"]),
        "policy": (plain | {"system": policy(intents)}, ["card", "other"]),
        "77 names": (plain, intents),
        "77 names, in full": (plain | {"decoding": "likelihood"}, intents),
    }


@contextmanager
def vllm_server(command: str) -> Iterator[tuple[str, Callable[[], float]]]:
    """Start a server, and yield its URL and a function that returns the CPU seconds of its processes."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    url = f"http://127.0.0.1:{port}"
    server = psutil.Popen(shlex.split(command.replace("{port}", str(port))), stdout=subprocess.DEVNULL)

    def is_ready() -> bool:
        with suppress(httpx.TransportError):
            return httpx.get(f"{url}/health").is_success
        return False

    try:
        deadline_s = time.monotonic() + START_S
        while not is_ready():
            if server.poll() is not None or time.monotonic() > deadline_s:
                raise SystemExit("vLLM did not start")
            time.sleep(1)
        yield url, lambda: sum(sum(one.cpu_times()[:2]) for one in (server, *server.children(recursive=True)))
    finally:
        server.terminate()
        server.wait()


def ask_vllm(url: str, entry: Entry, words: Sequence[str], texts: Sequence[str]) -> None:
    """Send all texts at once. Words of one token need one output token; longer names are a structured choice."""
    limits = {"max_tokens": 1} if len(words) == 2 else {"max_tokens": 16, "structured_outputs": {"choice": words}}

    def ask(text: str) -> None:
        turns = [("system", entry.get("system")), ("user", prompt_of(entry, words, text)), ("assistant", REPLY_START)]
        messages = [{"role": role, "content": content} for role, content in turns if content]
        request = {"model": entry["model"], "messages": messages, "temperature": 0, **limits}
        request |= {"continue_final_message": True, "add_generation_prompt": False}
        client.post(f"{url}/v1/chat/completions", json=request).raise_for_status()

    with httpx.Client(timeout=START_S) as client, ThreadPoolExecutor(len(texts)) as executor:
        list(executor.map(ask, texts))


def time_text_ms(run: Callable[[list[str]], object], clock: Callable[[], float], texts: list[str]) -> float:
    """Return the CPU milliseconds per text, after a warm-up that fills the prefix cache."""
    run(texts[-2:])

    started_s = clock()
    for start in range(0, ROUNDS * BATCH_ROWS, BATCH_ROWS):
        run(texts[start : start + BATCH_ROWS])

    text_ms = 1000 * (clock() - started_s) / (ROUNDS * BATCH_ROWS)
    print(f"{text_ms:.0f} ms per text", file=sys.stderr, flush=True)
    return text_ms


def measure_speed(data: Path, only: str, vllm: str | None) -> Iterator[dict[str, object]]:
    """Yield each case's time, relative to the first and to vLLM."""
    texts, intents = banking(data)
    cases = {name: case for name, case in speed_cases(intents).items() if re.search(only, name)}

    ours_ms = {}
    for name, (entry, words) in cases.items():
        with closing(runner_of(entry, words)) as runner:
            ours_ms[name] = time_text_ms(partial(classify, runner), time.process_time, texts)

    vllm_ms = {}
    if vllm:
        with vllm_server(vllm) as (url, clock):
            greedy = {name: case for name, case in cases.items() if case[0]["decoding"] == "greedy"}
            vllm_ms = {name: time_text_ms(partial(ask_vllm, url, *case), clock, texts) for name, case in greedy.items()}

    first_ms = next(iter(ours_ms.values()))
    for name, ms in ours_ms.items():
        row = {"case": name, "torch, ms": round(ms), "of the first": round(ms / first_ms, 2)}
        yield row | (
            {"vLLM, ms": round(vllm_ms[name]), "of vLLM": round(ms / vllm_ms[name], 2)} if name in vllm_ms else {}
        )


# --- The estimate for an 8B model -------------------------------------------------------------------------------------


def measure_estimate(data: Path, only: str) -> Iterator[dict[str, object]]:
    """Yield the estimated rates and the monthly rent of the model of `logged_answers`, which has no weights."""
    _, intents = banking(data)
    settings = yaml.safe_load(logged_answers.PROJECT) | {"students": False}
    settings["promise"]["load"] = "200/s"
    plain = settings["models"]["large"]
    cases = {
        "two words": plain,
        "policy": plain | {"system": policy(intents)},
        "77 names": plain | {"prompt": "Which of these is the question about: {classes}? Question: {item}"},
    }

    for name, entry in cases.items():
        if not re.search(only, name):
            continue

        with tempfile.TemporaryDirectory() as temporary:
            folder = Path(temporary)
            logged_answers.write_project(data, folder)
            changed = settings | {"models": {"large": entry}}
            if name == "77 names":
                log = pd.read_csv(folder / "log.csv")
                log.assign(answer=np.resize(intents, len(log))).to_csv(folder / "log.csv", index=False)
                changed["models"] = {"large": entry | {"classes": intents}}
                changed["data"] = settings["data"] | {"classes": intents}
            (folder / "coe.yaml").write_text(yaml.safe_dump(changed))

            project = coe.open(folder)
            tokens = float(np.mean(project.predictions().sizes.tokens["large"]))
            row: dict[str, object] = {"case": name, "computed tokens": round(tokens, 1)}
            for profile in project.profiles().profiles:
                items_per_s = max(timing.batch_size / timing.latency_p50_s for timing in profile.timings)
                row[f"texts/s, {profile.accelerator}"] = round(items_per_s)
                row[f"tokens/s, {profile.accelerator}"] = round(tokens * items_per_s)
            yield row | {"$ a month at 200/s": round(730 * project.plan().cost.usd_per_hour_allocation)}


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("part", choices=("agreement", "speed", "estimate"))
    parser.add_argument("--data", type=Path, required=True)
    parser.add_argument("--vllm", metavar="COMMAND")
    parser.add_argument("--cases", default="", metavar="PATTERN", help="run only the cases whose names match")
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    parts = {
        "agreement": measure_agreement,
        "speed": partial(measure_speed, vllm=args.vllm),
        "estimate": measure_estimate,
    }
    rows = []
    for row in parts[args.part](args.data, args.cases):
        print(row, file=sys.stderr, flush=True)
        rows.append(row)
    publish(f"prompted models: {args.part}", rows, args.json)


if __name__ == "__main__":
    main()
