"""Servers that others use too: GPUs that another job fills, MIG slices, and errors about missing GPUs."""

import re
import subprocess

import pytest
import yaml

from coe.cost import machines
from coe.deploy import doctor, gpu_check
from coe.deploy.up.serve_config import write_cluster_files
from coe.errors import Infeasible
from coe.members.devices.occupancy import occupied_gpus
from tests.project.test_own_hardware import fixed_core_times, open_project, timings_on  # noqa: F401 (a fixture)
from tests.support.nvidia_smi import install_gpus

pytestmark = pytest.mark.slow

A100 = ("NVIDIA A100-SXM4-40GB", 40960)
HERE = "machines: {here: {usd_per_hour: 1.5, vcpus: 8, memory_gib: 64}}\n"
SERVER = {"vcpus": 16, "memory_gib": 64, "usd_per_hour": 1.4, "quota": 1}
LARGE, SMALL = "A100-40GB-MIG-3g.20gb", "A100-40GB-MIG-1g.5gb"
SLICES = {LARGE: {"count": 1, "memory_gib": 19}, SMALL: {"count": 4, "memory_gib": 4.75}}
INSTANCES = "  MIG 3g.20gb     Device  0: (UUID: MIG-aa)\n  MIG 3g.20gb     Device  1: (UUID: MIG-bb)\n"
TOO_SLOW = "timings: {large: {core: {1: 9 s}}}"


def server_with(accelerators):
    return yaml.safe_dump({"machines": [{"box": SERVER | {"accelerators": accelerators}}]})


def test_check_and_doctor_name_a_filled_gpu_until_the_remedy_hides_it(tmp_path, monkeypatch):
    install_gpus(tmp_path, monkeypatch, [A100, A100], jobs_on_first={2**22: 40_000})
    monkeypatch.setattr(gpu_check, "_tried_apart", lambda *_: gpu_check.GpuReport())  # it would import torch

    def outputs():
        check = open_project(tmp_path, HERE + timings_on("A100-40GB")).check()
        return [" ".join(text.split()) for text in (str(check), doctor.examine().text)]

    texts = outputs()
    assert all("is in use: other processes hold 39.1 of its 40 GiB" in text for text in texts)

    monkeypatch.setenv(*re.search(r"(CUDA_VISIBLE_DEVICES)=([\d,]+)", texts[0]).groups())
    assert not any("is in use" in text for text in outputs())


def test_own_replicas_and_a_desktop_are_no_other_job_but_an_exclusive_mode_is_named(tmp_path, monkeypatch):
    with subprocess.Popen(["ray::ServeReplica:shop:large@here"], executable="sh", stdin=subprocess.PIPE) as replica:
        jobs = {replica.pid: 30_000, 2**22: 500}
        install_gpus(tmp_path, monkeypatch, [A100], jobs_on_first=jobs, mode="Exclusive_Process")

        (finding,) = occupied_gpus()

    assert "admits only one process" in finding.text


def test_slices_are_priced_by_their_size():
    offers = machines.offers([{"box": SERVER | {"accelerators": SLICES | {"A100-40GB": 1}}}]).offers

    assert [offer.usd_per_hour / offer.accelerators_per_node for offer in offers] == pytest.approx([0.3, 0.1, 0.7])


@pytest.mark.parametrize("names", [[LARGE], [LARGE, SMALL]], ids=["one-size", "two-sizes"])
def test_pods_request_their_slices_and_give_ray_their_uuids(tmp_path, monkeypatch, names):
    keys = server_with({name: SLICES[name] for name in names}) + timings_on(*names)
    project = open_project(
        tmp_path, keys + "\nservice: {host: 0.0.0.0, access: {anyone: true}, kubernetes: {ledger_volume: null}}"
    )

    notes = write_cluster_files(project, tmp_path / "cluster")

    cluster = yaml.safe_load((tmp_path / "cluster/rayservice.yaml").read_text())["spec"]["rayClusterConfig"]
    pods = [group["template"]["spec"] for group in (cluster["headGroupSpec"], *cluster.get("workerGroupSpecs", ()))]
    limits = {item for pod in pods for item in pod["containers"][0]["resources"]["limits"].items() if "/" in item[0]}
    assert limits == set([("nvidia.com/mig-3g.20gb", "1"), ("nvidia.com/mig-1g.5gb", "4")][: len(names)])
    assert all(pod["nodeSelector"] == {"coe.dev/node-type": "box"} for pod in pods)
    assert "nvidia.com/gpu" in {toleration["key"] for toleration in pods[0]["tolerations"]}
    assert any("mixed" in note for note in notes)

    install_gpus(tmp_path, monkeypatch, [A100], mig_of_first=INSTANCES)
    (command,) = pods[0]["containers"][0]["args"]
    visible = subprocess.check_output(["bash", "-c", f"{command} && printenv CUDA_VISIBLE_DEVICES"], text=True)
    assert visible == "MIG-aa,MIG-bb\n"


@pytest.mark.parametrize("keys", [HERE, server_with({"T4": 1})], ids=["slices-here", "server"])
def test_a_missing_timing_leads_the_error_and_its_remedy_works(tmp_path, monkeypatch, keys):
    install_gpus(tmp_path, monkeypatch, [A100], mig_of_first=INSTANCES)

    with pytest.raises(Infeasible) as error:
        open_project(tmp_path, keys + TOO_SLOW).plan()

    assert re.search(f"timing on ({LARGE}|T4)", error.value.conflict[0])
    remedy = re.search("`(timings: .*)`", error.value.conflict[0])[1]
    assert open_project(tmp_path, keys + remedy).plan().placements


@pytest.mark.parametrize(("gpus", "reason"), [([A100], "hides 1 x A100-40GB"), ([], "lists no GPU")])
def test_a_missing_gpu_leads_the_error(tmp_path, monkeypatch, gpus, reason):
    install_gpus(tmp_path, monkeypatch, gpus)
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "")

    with pytest.raises(Infeasible) as error:
        open_project(tmp_path, HERE + TOO_SLOW).plan()

    assert reason in error.value.conflict[0]
