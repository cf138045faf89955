"""Serve a trained ensemble on this machine's GPU, beside its large model alone in float16 on plain Ray Serve.

    python -m benchmarks.gpu.served_ensemble $DATA/text_banking77 [--project FOLDER] [--engine NAME] [--json OUT]

Three small voters and BERT-base are fine-tuned on Banking77's training rows. The project has the test rows and the
written cascade, and no word on precision. It goes through `coe check`, `coe plan --measure here`,
`serve run` and `coe report`. Plain Ray Serve gets the settings that `coe` starts Ray with, and dynamic batching.

Both services get the same requests of 16 test questions: first Poisson arrivals at the planned load, and then a closed
loop, which finds the highest throughput. `GPU busy` is the utilization from `nvidia-smi`, and `cores` counts the
service's processes. The client runs on the same machine.
"""

from __future__ import annotations

import argparse
import csv
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import cycle
from pathlib import Path
from statistics import fmean

import httpx
import numpy as np
import psutil
import yaml

from benchmarks.closed_loop import closed_loop
from benchmarks.figures import publish
from benchmarks.gpu.machine import add_common_options, require_gpu
from benchmarks.gpu.networks import BERT, read_questions
from benchmarks.gpu.training import LARGE, MINILM, VOTER_LAYERS, train_ensemble
from coe.io.web.load import Post, open_loop
from coe.members.devices.local_hardware import query_rows
from coe.serving.cluster.labels import SERVE_ENV

ROOT = Path(__file__).parents[2]
PORT = 8000
"""`serve run` has no option for it."""
URL = f"http://127.0.0.1:{PORT}"

ITEMS_PER_REQUEST = 16
CLOSED_LOOP_CLIENTS = (16, 64)
USD_PER_HOUR = 4.0
"""Any price will do, since both services have the same machine."""

START_TIMEOUT_S = 600
STOP_TIMEOUT_S = 10
POLL_S = 0.5
WARM_UP_S = 2.0

Questions = Sequence[Mapping[str, str]]


def main(argv: Sequence[str] | None = None) -> None:
    """Print the output of each command, and then the figures of both services."""
    args = _parse_arguments(argv)
    print(f"device: {'CPU' if args.cpu else require_gpu()}", flush=True)
    socket.create_server(("127.0.0.1", PORT)).close()  # raises if another server would get the queries

    device = "cpu" if args.cpu else "cuda"
    questions = read_questions(args.banking77, "test")[: args.rows]

    with tempfile.TemporaryDirectory() as scratch:
        project = (args.project or Path(scratch, "project")).resolve()
        train_ensemble(project, args.banking77, args.small, args.large, args.steps, device)
        write_project(project, questions, args.load, Path(scratch, "packages"), args.engine)

        environment = _environment(Path(scratch), is_gpu=not args.cpu)
        _run_coe(project, environment, "check")
        if not (args.estimated or args.cpu):
            _run_coe(project, environment, "plan", "--measure", "here")
        _run_coe(project, environment, "plan", "--details")

        with _serve_run(project, environment, "coe.serve:app", "project=.") as service:
            ours = measure_at_load(service, questions, args.load, args.seconds)
            _run_coe(project, environment, "report", "--details")
            ours |= measure_peak(questions, args.seconds)
        publish("The cascade", [ours], None)

        # Without this file, the head that plain `serve run` starts would query the clouds' metadata addresses.
        Path(scratch, "ray_bootstrap_config.yaml").write_text("{}\n")
        arguments = (f"folder={project / LARGE}", f"replicas={args.plain_replicas}", f"device={device}")

        with _serve_run(ROOT, environment | SERVE_ENV, "benchmarks.gpu.plain_serve:app", *arguments) as service:
            plain = measure_at_load(service, questions, args.load, args.seconds)
            plain |= measure_peak(questions, args.seconds)

    rows = [{"service": "coe", **ours}, {"service": "plain Ray Serve", **plain}]
    publish(f"Banking77 at {args.load:,} items/s, and at the peak", rows, args.json)


def _parse_arguments(argv: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("banking77", type=Path, help="the folder text_banking77 from `make bench-data`")
    parser.add_argument("--project", type=Path, help="a folder that keeps the project; its models are used again")
    parser.add_argument("--small", default=MINILM, help="the voters' base: a name on the Hugging Face Hub, or a folder")
    parser.add_argument("--large", default=BERT, help="the same for the large model")
    parser.add_argument("--steps", type=int, default=700, help="the training steps of the large model")
    parser.add_argument("--rows", type=int, help="use only so many test rows")
    parser.add_argument("--load", type=int, default=4000, help="the planned items per second")
    parser.add_argument("--seconds", type=float, default=20, help="the duration of each load")
    parser.add_argument("--plain-replicas", type=int, default=4, help="the replicas of plain Ray Serve")
    parser.add_argument("--estimated", action="store_true", help="serve the first plan, without measuring the models")
    parser.add_argument("--json", help="a file for the figures")
    add_common_options(parser)
    return parser.parse_args(argv)


def write_project(project: Path, questions: Questions, load_per_s: int, packages: Path, engine: str | None) -> None:
    """Write the data and the `coe.yaml`. The models are too large for Ray's upload, and go through `packages`."""
    with (project / "data.csv").open("w", encoding="utf-8", newline="") as file:
        csv.writer(file).writerows([("text", "label"), *((row["text"], row["category"]) for row in questions)])

    settings = {"engine": engine} if engine else {}
    keys = {
        "name": "intents",
        "models": {name: {"transformers": name, **settings} for name in (*VOTER_LAYERS, LARGE)},
        "cascade": [{"ask": list(VOTER_LAYERS), "answer_if": "all agree"}, LARGE],
        "data": "data.csv",
        "machines": {"here": USD_PER_HOUR},
        "promise": {"accuracy": f"within 2% of {LARGE}", "p99": "200 ms", "load": f"{load_per_s}/s"},
        "service": {"code": str(packages), "self_check": "rows"},
    }
    (project / "coe.yaml").write_text(yaml.safe_dump(keys, sort_keys=False))


def _environment(home: Path, *, is_gpu: bool) -> dict[str, str]:
    """Return variables with which both services start a Ray of their own, and tokenize in one thread."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("RAY_")}
    own = {
        "HOME": str(home),
        "PATH": os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]]),
        "PYTHONPATH": os.pathsep.join(filter(None, [str(ROOT), os.environ.get("PYTHONPATH")])),
        "RAY_TMPDIR": str(home),
        "RAY_USAGE_STATS_ENABLED": "0",
        "RAY_USAGE_STATS_REPORT_URL": "",
        "TOKENIZERS_PARALLELISM": "false",
    }
    return inherited | own | ({} if is_gpu else {"CUDA_VISIBLE_DEVICES": ""})


def _run_coe(project: Path, environment: Mapping[str, str], *arguments: str) -> None:
    print(f"\n$ coe {' '.join(arguments)}", flush=True)
    start_s = time.monotonic()

    subprocess.run([sys.executable, "-m", "coe", *arguments], cwd=project, env=environment, check=True)
    print(f"({time.monotonic() - start_s:.0f} s)", flush=True)


@contextmanager
def _serve_run(folder: Path, environment: Mapping[str, str], *arguments: str) -> Iterator[psutil.Process]:
    """Run an application until the block ends. Yield the command's process, whose descendants are Ray's."""
    print(f"\n$ serve run {' '.join(arguments)}", flush=True)
    start_s = time.monotonic()

    log = Path(environment["HOME"], "serve.log")
    words = [shutil.which("serve", path=environment["PATH"]) or "serve", "run", *arguments]
    with log.open("w") as file:
        command = psutil.Popen(words, cwd=folder, env=environment, stdout=file, stderr=file)

    try:
        while "is ready at" not in log.read_text() or not _answers():
            if command.poll() is not None or time.monotonic() - start_s > START_TIMEOUT_S:
                raise RuntimeError("the service did not start")
            time.sleep(POLL_S)

        print(f"({time.monotonic() - start_s:.0f} s)", flush=True)
        yield command
    except BaseException:
        print(log.read_text(), file=sys.stderr)
        raise
    finally:
        _stop(command)


def _answers() -> bool:
    try:
        return httpx.post(f"{URL}/predict", json={"items": [{"input": "my card is late"}]}, trust_env=False).is_success
    except httpx.TransportError:
        return False


def _stop(command: psutil.Process) -> None:
    """Interrupt a command, and kill what remains of it and of its descendants."""
    with suppress(psutil.NoSuchProcess):
        processes = [command, *command.children(recursive=True)]
        command.send_signal(signal.SIGINT)

        _, alive = psutil.wait_procs(processes, timeout=STOP_TIMEOUT_S)
        for process in alive:
            with suppress(psutil.NoSuchProcess):
                process.kill()
        psutil.wait_procs(alive, timeout=STOP_TIMEOUT_S)


def measure_at_load(service: psutil.Process, questions: Questions, load_per_s: int, seconds: float) -> dict[str, float]:
    """Send Poisson arrivals, and return the accuracy, the latency and the resources used."""
    requests_per_s = load_per_s / ITEMS_PER_REQUEST
    open_loop(URL, _requests(questions), _arrivals_s(requests_per_s, WARM_UP_S))

    bodies: dict[int, bytes] = {}

    def keep_answers(number: int, status: int, body: bytes, _latency_s: float) -> None:
        if status == httpx.codes.OK:
            bodies[number] = body

    due_s = _arrivals_s(requests_per_s, seconds)
    cpu_before_s = _cpu_time_s(service)
    start_s = time.monotonic()

    with ThreadPoolExecutor(1) as thread:
        gpu_busy = thread.submit(_gpu_busy, seconds)
        load = open_loop(URL, _requests(questions), due_s, take=keep_answers)

    return {
        "answered": len(bodies) / len(due_s),
        **answer_shares(bodies, questions),
        "p50, ms": 1000 * load.quantile(0.5),
        "p99, ms": 1000 * load.quantile(0.99),
        "GPU busy": gpu_busy.result(),
        "cores": (_cpu_time_s(service) - cpu_before_s) / (time.monotonic() - start_s),
    }


def measure_peak(questions: Questions, seconds: float) -> dict[str, float]:
    """Return the highest throughput of several closed loops, with its latency. Rejected requests do not count."""
    turn_s = seconds / len(CLOSED_LOOP_CLIENTS)
    loads = [closed_loop(URL, _requests(questions), clients, turn_s) for clients in CLOSED_LOOP_CLIENTS]

    best = max(loads, key=lambda load: load.per_s)
    return {"peak, items/s": round(ITEMS_PER_REQUEST * best.per_s), "p99 at peak, ms": 1000 * best.quantile(0.99)}


def answer_shares(bodies: Mapping[int, bytes], questions: Questions) -> dict[str, float]:
    """Return the shares of right, escalated and degraded answers, from the responses by their request's number."""
    groups = _groups(questions)
    answers = [answer for body in bodies.values() for answer in json.loads(body)["answers"]]
    labels = [question["category"] for number in bodies for question in groups[number % len(groups)]]

    return {
        "accuracy": fmean(answer.get("answer") == label for answer, label in zip(answers, labels, strict=True)),
        "escalated": fmean(answer.get("tier", 1) > 1 for answer in answers),
        "degraded": fmean(answer.get("degraded", False) for answer in answers),
    }


def _groups(questions: Questions) -> list[Questions]:
    ends = range(ITEMS_PER_REQUEST, len(questions) + 1, ITEMS_PER_REQUEST)
    return [questions[end - ITEMS_PER_REQUEST : end] for end in ends]


def _requests(questions: Questions) -> Iterator[Post]:
    bodies = ({"items": [{"input": row["text"]} for row in group]} for group in _groups(questions))
    return cycle([Post("/predict", json.dumps(body).encode()) for body in bodies])


def _arrivals_s(rate_per_s: float, seconds: float) -> np.ndarray:
    return np.sort(np.random.default_rng(0).uniform(0, seconds, max(1, round(rate_per_s * seconds))))


def _cpu_time_s(service: psutil.Process) -> float:
    total_s = 0.0
    for process in (service, *service.children(recursive=True)):
        with suppress(psutil.NoSuchProcess):
            times = process.cpu_times()
            total_s += times.user + times.system + times.children_user + times.children_system
    return total_s


def _gpu_busy(seconds: float) -> float:
    """Return the mean share of the time in which a kernel runs on the busiest GPU, or NaN without a GPU."""
    end_s = time.monotonic() + seconds - POLL_S
    percentages = []

    while time.monotonic() < end_s:
        time.sleep(POLL_S)
        if readings := [int(value) for value, *_ in query_rows("gpu", "utilization.gpu") if value.isdigit()]:
            percentages.append(max(readings))

    return fmean(percentages) / 100 if percentages else float("nan")


if __name__ == "__main__":
    main()
