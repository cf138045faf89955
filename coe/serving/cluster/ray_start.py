"""Ray without its dashboard. As a script it is Ray's command line: ``python -P ray_start.py start --head ...``.

Every head starts a dashboard process, even with ``--include-dashboard=false`` and ``--disable-usage-stats``. Its only job is then
the usage module, which queries the metadata addresses of three clouds and tells Ray's servers that statistics are off. No option
prevents both, and a local cluster must contact nothing outside its machine.

With ``--address -`` the script reads the head's address from standard input, so that it can import Ray while the head starts.
"""

import sys
from collections.abc import Callable
from contextlib import AbstractContextManager

from coe.serving.cluster import private_api
from coe.serving.cluster.private_api import OPTIONAL_COMMANDS, skip_node_step


def without_dashboard() -> AbstractContextManager[object]:
    """A context in which heads start no dashboard process. It fails where Ray has renamed the method that starts one."""
    return skip_node_step("start_api_server")


if __name__ == "__main__":
    for name in OPTIONAL_COMMANDS:
        sys.modules[name] = None  # type: ignore[assignment]  # Python's way to make an import fail
    ray_command_line: Callable[[list[str]], object] = private_api.ray_command_line

    with without_dashboard(), skip_node_step("start_ray_client_server"):  # nobody connects by ray://
        ray_command_line([input() if argument == "-" else argument for argument in sys.argv[1:]])
