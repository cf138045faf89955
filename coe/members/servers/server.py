"""One run of a server's command: from its start, over its first token, to the end of its last process."""

from __future__ import annotations

import os
import random
import re
import secrets
import signal
import socket
import subprocess
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import IO

import httpx
import psutil

from coe.errors import Unavailable
from coe.io.web.httpx_transport import OutgoingTransport
from coe.members.servers.command import SERVERS_FOLDER, Command
from coe.members.servers.gpus import VISIBLE_ENV, given_cards
from coe.members.servers.ports import listed_ports
from coe.members.servers.processes import MARK_ENV, ProcessTree
from coe.members.servers.status import Endpoint, State
from coe.types import FrozenModel
from coe.types.access import address
from coe.types.servers import ServedModel, ServerPlacement

PORTS = range(31_001, 32_500)
"""Above those of Ray Serve, and below those that the system gives away."""
LOOPBACK = "127.0.0.1"
FROZEN_S = 2.0
"""Seconds that a server may be stopped, as by a profiler, before it is replaced."""
PROBED_AFTER, SILENT_AFTER = 1 / 12, 1 / 4
"""Parts of `stall_s` without a token: after 10 s of 120 it is asked for one, and after 30 s others get its requests."""
BUSY_CORES, BUSY_BYTES_PER_S, DOWNLOAD_BYTES_PER_S = 0.05, 20e3, 1e6
"""The least use of processor, files and network that counts as work while a server starts."""

KEPT, SHOWN, LONGEST_LINE = 300, 12, 4000
_CONTROL = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]|[\x00-\x08\x0a-\x1f\x7f]")
_OUR_REQUEST = re.compile(r"(GET|POST) /v1/")
_REMEDIES = {
    r"gated repo|GatedRepoError|model is private or does not exist": (
        "The model is gated: accept its license on the Hugging Face Hub, and set HF_TOKEN before Ray starts"
    ),
    r"RepositoryNotFoundError|not a valid model identifier": (
        "The model was not found on the Hugging Face Hub: check its name and, if it is private, set HF_TOKEN before Ray starts"
    ),
    r"couldn't connect to|LocalEntryNotFoundError|name resolution|Could not (resolve|establish)|Network is unreachable"
    r"|httpx2?\.Connect(Error|Timeout)": (
        "The Hugging Face Hub is unreachable from that node: set HTTPS_PROXY or HF_ENDPOINT in the model's `env`, "
        "or use a local folder with the weights"
    ),
    r"out of memory|No available memory|less than desired GPU memory|available KV cache memory": (
        "The model does not fit in memory: give it more `gpus` or a shorter context (--max-model-len)"
    ),
    r"chat.template": "The model needs a chat template: use its instruction-tuned version, or add --chat-template",
}

METRICS_S = 2.0
_COUNTER = re.compile(
    r"^(?:vllm:(?:iteration_tokens_total_sum|generation_tokens_total)|sglang:(?:realtime|generation)_tokens_total"
    r"|llamacpp:n_decode_total)(?:\{.*\})? +([0-9.]+(?:[eE][+-]?\d+)?)",
    re.MULTILINE,
)


class ServerSpec(FrozenModel):
    """All that is needed to start a replica."""

    model: ServedModel
    placement: ServerPlacement
    served_as: str | None = None
    """The model's name in requests, where coe.yaml gives it."""
    version: str = ""


class ServerFailed(Exception):
    """A server does not start, or generates no more. The text follows its name."""


class Server:
    """A started command. It stays in its parent's process group, which Ray ends with the replica."""

    def __init__(self, spec: ServerSpec, folder: Path, host: str, log: Callable[[str], None]) -> None:
        """host: the address at which it has to listen. Raises `Unavailable` where the program cannot be run."""
        self._host, self._port, self._stall_s = host, _free_port(host), spec.model.stall_s
        placement, key, mark = spec.placement, secrets.token_hex(24), secrets.token_hex(8)
        given = {"gpus": max(1, int(placement.gpus)), "cpus": placement.cpus, "memory_share": placement.memory_share}
        command = Command.read(spec.model.serve or "", spec.model.env)
        command = command.filled({"host": host, "port": self._port, "key": key, **given}, os.environ)
        own = {MARK_ENV: mark, "VLLM_API_KEY": key, "LLAMA_API_KEY": key}
        try:
            self._process = subprocess.Popen(
                command.words,
                cwd=folder,
                env={**_environment(placement, host), **command.env, **own},
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                encoding="utf-8",
                errors="replace",
            )
        except OSError as error:
            raise Unavailable(
                f"{placement.model} cannot run {command.words[0]} on {placement.node_type}: {error.strerror}; "
                f"install it there, or write its full path in models.{placement.model}.serve"
            ) from None
        assert self._process.stdout is not None
        self.pid = self._process.pid
        self._tree = ProcessTree(self.pid, mark)
        self._guard = self._tree.guarded()
        self.output = Output(self._process.stdout, key, log)
        served_as = spec.served_as or command.served_as or placement.model
        self.endpoint = Endpoint(url=f"http://{address(host, self._port)}/v1", served_as=served_as, key=key)
        self._token_s = time.monotonic()

    def starting(self) -> Iterator[str]:
        """Its progress, until it has generated a token. It may take any time while it works. Raises `ServerFailed`."""
        probe, reply, activity = None, "", _Activity(self._tree, self.output)
        while True:
            if probe is not None and not probe.is_alive():
                if probe.has_token:
                    self.endpoint = probe.endpoint
                    return
                if probe.is_refused:
                    raise ServerFailed(f"rejects a chat completion for '{probe.endpoint.served_as}' ({probe.reply})")
                if probe.status == 500 and probe.reply == reply:
                    activity.discount()
                reply, probe = probe.reply, None
            if probe is None and self._has_port():
                probe = Probe(self.endpoint)
            self._check_running()
            if activity.idle_s(self._stall_s / 4) > self._stall_s:
                ports = ", ".join(sorted({str(port) for _, port in self._tree.listening()})) or "none"
                why = (
                    (reply or "no response") if probe else f"it was assigned port {self._port}, but listens on {ports}"
                )
                raise ServerFailed(f"generated no token ({why}) and was idle for {self._stall_s:g} s (stall_s)")
            yield self.output.last_line

    def _has_port(self) -> bool:
        """True where one of its own processes listens at its address. Nobody else is sent a request."""
        hosts = {host for host, port in self._tree.listening() if port == self._port}
        hosts.discard("::1")  # a server at localhost may open that one first
        if hosts and hosts.isdisjoint({self._host, "0.0.0.0", "::"}):
            raise ServerFailed(f"listens on {min(hosts)}, where the gateway cannot reach it; add --host {{host}}")
        return bool(hosts)

    def running(self) -> Iterator[State]:
        """Its state, for as long as tokens progress. Raises `ServerFailed`."""
        probe, counters = None, list[str]()
        self._token_s = moving_s = asked_s = time.monotonic()
        while True:
            self._check_running()
            now_s = time.monotonic()
            if self._tree.is_frozen():
                if now_s - moving_s > FROZEN_S:
                    raise ServerFailed("was suspended by a signal")
                yield "frozen"
                continue
            moving_s = now_s
            if probe is not None and not probe.is_alive():
                if probe.has_token:
                    self.record_token()
                probe = None
            if now_s - max(self._token_s, asked_s) > PROBED_AFTER * self._stall_s:
                if self._port not in (port for _, port in self._tree.listening()):
                    raise ServerFailed("closed its port")
                asked_s, before, counters = now_s, counters, token_counters(self.endpoint) or counters
                if before and counters != before:
                    self.record_token()
                else:
                    probe = probe or Probe(self.endpoint)
            if now_s - self._token_s > self._stall_s:
                raise ServerFailed(f"generated no token for {self._stall_s:g} s (stall_s)")
            yield "silent" if now_s - self._token_s > SILENT_AFTER * self._stall_s else "ready"

    def record_token(self) -> None:
        """Record that somebody has just got a token from it."""
        self._token_s = time.monotonic()

    def memory_gib(self) -> float:
        """The resident memory of its processes."""
        return self._tree.memory_gib()

    def _check_running(self) -> None:
        if (code := self._process.poll()) is not None:
            raise ServerFailed(f"exited ({f'exit code {code}' if code >= 0 else signal.strsignal(-code)})")

    @property
    def has_lost_port(self) -> bool:
        """True, after its end, where another program has its port."""
        return not _is_free(self._host, self._port)

    def end(self, grace_s: float) -> None:
        """Return when all its processes are gone. Raises `Unavailable` where some cannot be killed."""
        left = self._tree.end(grace_s)
        self._process.poll()
        self._guard.close()
        if left:
            raise Unavailable(f"the processes {left} on {socket.gethostname()} cannot be killed; restart that node")


class _Activity:
    """Signs that a starting server works: it prints, computes, reads or writes; or its machine downloads, since it may wait for
    weights that a neighbour fetches."""

    def __init__(self, tree: ProcessTree, output: Output) -> None:
        self._tree, self._output = tree, output
        self._looked_s = self._active_s = time.monotonic()
        self._before = self._counts()

    def _counts(self) -> tuple[float, ...]:
        links = psutil.net_io_counters(pernic=True)
        received = sum(link.bytes_recv for name, link in links.items() if not name.startswith("lo"))
        return self._output.news, *self._tree.work(), received

    def discount(self) -> None:
        """Leave out its latest work, which was only to fail again."""
        self._before = self._counts()

    def idle_s(self, every_s: float) -> float:
        """Seconds since the latest sign. every_s: the time over which its use is averaged."""
        now_s = time.monotonic()
        if (seconds := now_s - self._looked_s) >= every_s:
            counts, least = self._counts(), (0, BUSY_CORES, BUSY_BYTES_PER_S, DOWNLOAD_BYTES_PER_S)
            if any(new - old > rate * seconds for new, old, rate in zip(counts, self._before, least, strict=True)):
                self._active_s = now_s
            self._before, self._looked_s = counts, now_s
        return now_s - self._active_s


def _environment(placement: ServerPlacement, host: str) -> dict[str, str]:
    """The environment of a server, before the model's own `env`."""
    return {
        **os.environ,
        "PATH": os.pathsep.join([*_own_programs(), *os.get_exec_path(), str(Path(sys.executable).parent)]),
        VISIBLE_ENV: given_cards(placement.gpus),
        **({} if placement.gpus else {"OMP_NUM_THREADS": str(placement.cpus)}),
        "PYTHONUNBUFFERED": "1",
        "SPT_NOENV": "1",  # vLLM renames its processes, which would overwrite their mark
        "LLAMA_ARG_HOST": host,
        "LLAMA_ARG_ENDPOINT_METRICS": "1",
    }


def _own_programs() -> list[str]:
    programs = Path(SERVERS_FOLDER, "bin")
    return [str(programs)] if os.path.isdir(programs) else []


def _free_port(host: str) -> int:
    ports = listed_ports() or PORTS
    for port in random.sample(ports, len(ports)):
        if _is_free(host, port):
            return port
    raise Unavailable(f"no port from {ports[0]} to {ports[-1]} is free on {host}")


def _is_free(host: str, port: int) -> bool:
    try:
        socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET).close()
    except OSError:
        return False
    return True


class Output:
    """The reader of a server's output. A progress bar that rewrites its line gives a line each time."""

    def __init__(self, stream: IO[str], key: str, log: Callable[[str], None]) -> None:
        """key: is hidden, since servers print their arguments.   log: gets each line."""
        self.news = 0
        """The number of lines that were no repetition, and not about a request."""
        self._lines: deque[str] = deque(maxlen=KEPT)
        self._reading = threading.Thread(target=self._read, args=(stream, key, log), daemon=True)
        self._reading.start()

    def _read(self, stream: IO[str], key: str, log: Callable[[str], None]) -> None:
        with stream:
            while text := stream.readline(LONGEST_LINE):
                line = _CONTROL.sub("", text).replace(key, "***").rstrip()
                if line and "GET /metrics" not in line:
                    log(line)
                    if line not in self._lines and not _OUR_REQUEST.search(line):
                        self._lines.append(line)
                        self.news += 1

    @property
    def last_line(self) -> str:
        """The latest line, short enough for a terminal."""
        return self._lines[-1][:160] if self._lines else ""

    def explained(self, failure: str) -> str:
        """A failure of a server that has ended, with the remedy where one is known, and the last lines."""
        self._reading.join(2.0)
        lines = list(self._lines)
        errors = "\n".join([failure, *(line for line in lines if re.search("(?i)error|fail|cannot", line))])
        remedy = next((f" {remedy}." for sign, remedy in _REMEDIES.items() if re.search(sign, errors)), "")
        last = "".join(f"\n  | {line[:300]}" for line in lines[-SHOWN:])
        return f"{failure}.{remedy} {f'Last output:{last}' if last else 'It produced no output.'}"


class Probe(threading.Thread):
    """A request for one token. It waits as long as the server lives, since it may stand behind many others."""

    def __init__(self, endpoint: Endpoint) -> None:
        super().__init__(daemon=True)
        self.endpoint = endpoint
        """With the server's own name for its model, where it has refused the given one."""
        self.has_token, self.status, self.reply = False, 0, ""
        self.start()

    def run(self) -> None:
        """Ask, and keep the result."""
        try:
            with _client(self.endpoint, None) as client:
                self._ask(client)
                if self.status in (400, 404):
                    (only,) = client.get(f"{self.endpoint.url}/models").json()["data"]
                    self.endpoint = self.endpoint.model_copy(update={"served_as": str(only["id"])})
                    self._ask(client)
        except (httpx.HTTPError, ValueError, LookupError, TypeError) as error:
            self.reply = self.reply or str(error)

    def _ask(self, client: httpx.Client) -> None:
        request = {"model": self.endpoint.served_as, "messages": [{"role": "user", "content": "Hi"}], "max_tokens": 1}
        response = client.post(f"{self.endpoint.url}/chat/completions", json=request)
        self.status = response.status_code
        self.reply = f"HTTP {self.status} {' '.join(response.text.split())[:300]}"
        self.has_token = self.status == 200 and bool(response.json()["choices"])

    @property
    def is_refused(self) -> bool:
        """True for a response that waiting will not change. Servers that load or are busy say 503 or 429."""
        return not self.has_token and self.status not in (0, 408, 425, 429, 500, 502, 503, 504)


def token_counters(endpoint: Endpoint) -> list[str]:
    """The counters in a server's metrics that grow while it generates; empty where it has none, or does not respond."""
    try:
        with _client(endpoint, METRICS_S) as client:
            return _COUNTER.findall(client.get(f"{endpoint.url.removesuffix('/v1')}/metrics").text)
    except httpx.HTTPError:
        return []


def _client(endpoint: Endpoint, timeout_s: float | None) -> httpx.Client:
    """Return a client with the key of a server on this machine."""
    headers = {"authorization": f"Bearer {endpoint.key}"}
    return httpx.Client(headers=headers, timeout=timeout_s, transport=OutgoingTransport())
