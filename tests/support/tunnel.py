"""A TCP tunnel to a local server, which a test can stall or close."""

from __future__ import annotations

import select
import socket
import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from urllib.parse import urlsplit


class Tunnel(socketserver.ThreadingTCPServer):
    """Passes bytes on while `is_flowing` is set. Otherwise its connections stay open and silent."""

    daemon_threads = True

    def __init__(self, target_url: str) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.url = f"http://127.0.0.1:{self.server_address[1]}"
        self.is_flowing = threading.Event()
        self.is_flowing.set()
        self._target_port = urlsplit(target_url).port
        self._is_closed = False

    def finish_request(self, request, _address) -> None:
        with socket.create_connection(("127.0.0.1", self._target_port)) as target, suppress(OSError):
            other_end = {request: target, target: request}
            while not self._is_closed:
                for end in select.select(list(other_end), [], [], 0.05)[0]:
                    self.is_flowing.wait()
                    data = end.recv(65536)
                    if not data:
                        return
                    other_end[end].sendall(data)

    def close(self) -> None:
        """Drop all connections, and refuse new ones."""
        self._is_closed = True
        self.is_flowing.set()
        self.shutdown()
        self.server_close()


@contextmanager
def tunnel_to(url: str) -> Iterator[Tunnel]:
    """Run a tunnel in a thread."""
    tunnel = Tunnel(url)
    threading.Thread(target=tunnel.serve_forever, args=(0.05,), daemon=True).start()
    try:
        yield tunnel
    finally:
        tunnel.close()
