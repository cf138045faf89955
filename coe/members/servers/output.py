"""The output of a server: its last lines, and the remedy for a failure that they show."""

from __future__ import annotations

import re
import threading
from collections import deque
from collections.abc import Callable
from typing import IO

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
