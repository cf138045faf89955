"""On a stock Ray cluster, `coe up` keeps a config file's settings, and a waiting update gives way."""

import subprocess
from contextlib import contextmanager

import httpx
import pytest
import yaml

from coe.serving.cluster.labels import NODE_TYPE_LABEL
from coe.serving.cluster.local_cluster import free_port
from tests.serving.test_entrances import write_project
from tests.support.stock_cluster import BIN, HTTP_OPTIONS, LEAN, TIMEOUT_S, stock_cluster

pytestmark = [pytest.mark.serving, pytest.mark.long]


@contextmanager
def waiting_update(cluster, folder, ended_by):
    command = [BIN / "serve", "run", "--non-blocking", "coe.serve:app", "wait_for_nodes=true"]
    options = {"env": cluster.environment, "stdin": subprocess.DEVNULL, "stderr": subprocess.PIPE, "text": True}

    with subprocess.Popen(command, cwd=folder, **options) as update:
        try:
            assert any("no room" in line or "waiting for large" in line for line in update.stderr)
            yield
            assert f"this update was ended by `{ended_by}`" in update.communicate(timeout=TIMEOUT_S)[1]
            assert update.returncode == 1
        finally:
            update.kill()


def test_up_keeps_the_settings_and_a_rollback_and_down_end_updates_that_wait_for_a_node(tmp_path):
    port = free_port()
    folder = write_project(tmp_path / "shop", "shop", port)
    settings = yaml.safe_load((folder / "coe.yaml").read_text())
    del settings["service"]
    (folder / "coe.yaml").write_text(yaml.safe_dump(settings))

    entry = {"name": "api", "route_prefix": "/api", "import_path": "coe.serve:app", "args": {"project": str(folder)}}
    entry["runtime_env"] = {"env_vars": {"REGION": "eu"}}
    config = {"http_options": {"host": "127.0.0.1", "port": port}, "applications": [entry]}
    (tmp_path / "serve.yaml").write_text(yaml.safe_dump(config))

    def region():
        body = {"items": [{"input": [0, 0]}]}
        httpx.post(f"http://127.0.0.1:{port}/api/predict", json=body, **HTTP_OPTIONS).raise_for_status()

        router = cluster.applications()["api"]["deployments"]["router"]["deployment_config"]
        return router["ray_actor_options"]["runtime_env"]["env_vars"].get("REGION")

    with stock_cluster(head_options=["--num-cpus=8", f"--labels={NODE_TYPE_LABEL}=box"], settings=LEAN) as cluster:
        cluster.output("serve", "deploy", tmp_path / "serve.yaml")
        assert cluster.settled("api")["status"] == "RUNNING"

        cluster.output("coe", "up", "--address", "auto", cwd=folder)
        assert region() == "eu"

        settings["machines"].append(
            {
                "absent": {
                    "vcpus": 2,
                    "memory_gib": 8,
                    "usd_per_hour": 0.1,
                    "accelerator": "T4",
                    "accelerators_per_node": 1,
                }
            }
        )
        settings["placement"] = {"small": "box", "large": "absent"}
        settings["timings"]["large"]["T4"] = {1: "1 ms"}
        (folder / "coe.yaml").write_text(yaml.safe_dump(settings))

        with waiting_update(cluster, folder, ended_by="coe up --rollback"):
            cluster.output("coe", "up", "--rollback", cwd=folder)
        assert region() == "eu"

        with waiting_update(cluster, folder, ended_by="coe down"):
            cluster.output("coe", "down", cwd=folder)
        assert not cluster.applications()
