"""`coe bench` for routes between language models: chat completions at a steady load."""

from __future__ import annotations

from collections import Counter
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import orjson

from coe.errors import Command, InvalidInput, Problem, Unavailable
from coe.gateway.project.log_files import entries
from coe.gateway.routes.logs import read_log
from coe.io.llm.bodies import object_in
from coe.io.web.api_keys import clean_key
from coe.io.web.load import Post, open_loop
from coe.placement.simulator.arrivals import poisson, stream
from coe.project.folder import ProjectFolder
from coe.project.load.curve import project_load
from coe.project.running import running

SECONDS = 30.0
TIMEOUT_S = 600.0
TEAM = "bench"
"""The name under which the bill shows these requests."""
_NOT_SENT = ("stream", "stream_options")


def bench_routes(
    project: ProjectFolder,
    *,
    load: float | None = None,
    seconds: float | None = None,
    url: str | None = None,
    token: str | None = None,
    log: Path | None = None,
) -> str:
    """Send requests to the first route, by default at the promised peak load; returns the result in a few lines.

    log: its requests are sent, each once at most, since repetitions would count as evidence. Otherwise they are made up.
    """
    state = running(project)
    if (url := url or (state.url if state else None)) is None:
        raise Unavailable(f"no running service was found; run `{Command('up')}`, or pass --url")
    if not load and project.file.promise is None:
        raise InvalidInput(Problem("--load", "is required, because coe.yaml sets no load", remedy="add --load 1/s"))
    rate = load or project_load(project).peak_per_s
    if not url.startswith(("http://", "https://")):
        raise InvalidInput(Problem("--url", "must be a URL such as http://127.0.0.1:8000", url))
    token = clean_key(token, "--token", "the token")
    due_s = poisson(stream(0, "arrivals"), rate, seconds or SECONDS)
    requests = map(made_up, range(len(due_s))) if log is None else (c.request for c in read_log(entries([log])))
    route, at = next(iter(project.file.routes)), urlsplit(url)
    path = f"{at.path.rstrip('/').removesuffix('/v1')}/v1/chat/completions"
    headers = {"x-coe-team": TEAM} if log is None else {}
    if token:
        headers["Authorization"] = f"Bearer {token}"
    bodies = [
        orjson.dumps({k: v for k, v in each.items() if k not in _NOT_SENT} | {"model": route}) for each in requests
    ]
    if not len(due_s := due_s[: len(bodies)]):
        raise InvalidInput(Problem("--seconds", f"is too short for a request at {rate:g}/s", remedy="increase it"))
    tiers, errors = Counter[bool](), Counter[str]()

    def take(_number: int, status: int, body: bytes, _latency_s: float) -> None:
        if status == 200:
            tiers["coe" in object_in(body)] += 1
        else:
            errors[f"HTTP {status} {body[:200].decode(errors='replace')}" if status else "no response"] += 1

    sent = (Post(path, body, headers=headers) for body in bodies)
    run = open_loop(url, sent, due_s, take=take, timeout_s=TIMEOUT_S)
    failed = [f"{count:,} failed: {error}" for error, count in errors.most_common(3)]
    if not tiers:
        raise Unavailable(f"{url} answered no requests; {failed[0]}")
    result = (
        f"{tiers.total():,} of {len(due_s):,} requests answered at {rate:g}/s, {tiers[True]:,} by cheap models; "
        f"latency p50 {run.quantile(0.5):.2f} s, p99 {run.quantile(0.99):.2f} s"
    )
    note = (
        [
            (
                f"These were short synthetic requests. To replay your own: "
                f"{Command('bench', '--requests', 'requests.jsonl')}"
            )
        ]
        if log is None
        else []
    )
    return "\n".join([result, *failed, *note])


def made_up(number: int) -> dict[str, Any]:
    """A short request whose replies can be compared. Its system prompt makes it a task of its own, which proves no other."""
    messages = [
        {"role": "system", "content": "coe bench: repeat the number, and nothing else."},
        *({"role": role, "content": shown} for shown in ("481", "7302") for role in ("user", "assistant")),
        {"role": "user", "content": str(100 + 37 * number)},
    ]
    return {"messages": messages, "max_tokens": 16, "temperature": 0}
