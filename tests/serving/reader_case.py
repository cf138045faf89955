"""Runs the commands of the README and the manual on Ray."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from coe.serving.cluster.local_cluster import free_port
from docs import examples
from tests.support.stock_cluster import BIN, BUSY_MACHINE, LEAN, TIMEOUT_S, stock_cluster

SHOWN_PORT = "8000"
SHOWN_HEAD = "127.0.0.1:6379"
FILES_WITH_ADDRESSES = ("coe.yaml", "clients.py", "add-nodes.sh")


class Reader:
    """Types a page's commands, with free ports in place of the shown ones.

    The head node is that of `stock_cluster`, because the shown command would contact other hosts.
    """

    def __init__(self, home: Path, cleanup: ExitStack) -> None:
        self._home = home
        self._cleanup = cleanup
        self._foreground = cleanup.enter_context(ExitStack())
        self._addresses = {SHOWN_PORT: str(free_port())}
        self.printed: dict[str, str] = {}

        self._settings = {"PATH": f"{BIN}:{os.environ['PATH']}", "COE_AGREE": "1", "no_proxy": "*", **BUSY_MACHINE}
        self._settings["PYTHONUNBUFFERED"] = "1"  # stdout and stderr keep the order that they have in a terminal
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("RAY_")}
        self._environment = inherited | self._settings | {"HOME": str(home), "RAY_TMPDIR": str(home)}

    def run(self, command: str) -> str:
        """Run a command, and return its output as it would be with the shown port."""
        for path in filter(Path.exists, map(Path, FILES_WITH_ADDRESSES)):
            path.write_text(self._with_real_addresses(path.read_text()))

        print(f"\n{time.strftime('%X')} $ {command}", flush=True)
        output = self._dispatch(self._with_real_addresses(command))
        print(output, flush=True)

        self.printed[command] = output.replace(f":{self._addresses[SHOWN_PORT]}", f":{SHOWN_PORT}")
        return self.printed[command]

    def _dispatch(self, command: str) -> str:
        if command.startswith("cd "):
            return examples.run_command(command)
        if command.startswith("ray start --head"):
            self._foreground.close()
            self._start_head()
            return ""
        if command.startswith("serve run coe.serve:app"):
            return self._foreground.enter_context(self._serving(command))

        # Commands that deploy describe their steps on stderr.
        stderr = subprocess.STDOUT if command.startswith(("serve ", "coe up")) else None
        options = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": stderr, "timeout": TIMEOUT_S}
        done = subprocess.run(["bash", "-c", command], env=self._environment, text=True, check=False, **options)
        assert done.returncode == 0, f"{command}\n{done.stdout}"
        return done.stdout

    def _start_head(self) -> None:
        settings = self._settings | LEAN  # five idle nodes would leave two cores little time for the load test
        cluster = self._cleanup.enter_context(stock_cluster(is_simulated=False, settings=settings))
        self._environment = cluster.environment
        self._addresses[SHOWN_HEAD] = cluster.address

    @contextmanager
    def _serving(self, command: str) -> Iterator[str]:
        """Run a command until the block ends with Ctrl-C. Yield its output up to the line that says it is ready."""
        log = self._home / "serve.log"
        with log.open("w") as file:
            process = subprocess.Popen(
                command.split(),
                env=self._environment,
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
                preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # background jobs ignore it
            )

        try:
            deadline_s = time.monotonic() + TIMEOUT_S
            while not (ready := re.search(r"^Application .* is ready.*\n", log.read_text(), flags=re.MULTILINE)):
                assert process.poll() is None, log.read_text()
                assert time.monotonic() < deadline_s, log.read_text()
                time.sleep(0.5)
            yield ready.string[: ready.end()]
        finally:
            process.send_signal(signal.SIGINT)
            process.wait(TIMEOUT_S)

    def _with_real_addresses(self, text: str) -> str:
        for shown, real in self._addresses.items():
            text = re.sub(rf"\b{re.escape(shown)}\b", real, text)
        return text


@contextmanager
def new_reader() -> Iterator[Reader]:
    """Yield a reader with an empty home folder, and afterward stop what it has started."""
    # Ray's sockets need a shorter path than `tmp_path`.
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as home, ExitStack() as cleanup:
        yield Reader(Path(home), cleanup)
