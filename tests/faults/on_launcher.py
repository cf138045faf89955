"""Follows the header of a generated `aws.yaml` from `ray up` to a cost report, an update and a shutdown.

Ray's launcher and autoscaler set up two hosts over SSH, each with an empty Python environment. `lab_provider.py`
replaces AWS. The hosts replace the containers, so Docker and the commands that install it do not run.

The hosts have no route to the outside, and install from downloaded wheels. `COE_WHEELS` can name a folder of them.
"""

import json
import os
import shlex
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest
import yaml
from ray.autoscaler._private.util import fillout_defaults

from tests.faults.hosts import DISK, hosts
from tests.faults.slow_link import why_not
from tests.support.starter_case import write_quick_starter

pytestmark = [pytest.mark.serving, pytest.mark.system, pytest.mark.network]

HEAD, WORKER, LAPTOP = "10.0.0.1", "10.0.0.2", "10.0.0.8"
SYSTEM_PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
TIMEOUT_S = 300
QUERIES = 20

SETTINGS = "service: {host: 0.0.0.0, access: {anyone: true}, billing: {usd_per_month: {disks: 730}}}\n"
WRONG_ON_THE_WORKER = """

def large(points, correct=large):
    import socket

    return correct(points)[:, ::-1] if socket.gethostname() == "worker" else correct(points)
"""
RIGHT_EVERYWHERE = """

def large(points, correct=large):
    return correct(points)
"""


class Laptop:
    """The user's host, with the project in `~/shop`."""

    def __init__(self, host, shared):
        self.host = host
        self.shared = shared
        self.project = host.disk / "home/shop"

    def run(self, command, folder="shop/cluster"):
        """Run a shell command, and confirm its questions."""
        if command.startswith(("ray up", "ray down")):
            command += " --yes"

        print("$", command, flush=True)
        return self.host.run(
            *("sh", "-c", command),
            folder=folder,
            PATH=f"{Path(sys.executable).parent}:{SYSTEM_PATH}",
            PYTHONPATH=str(self.shared),
            RAY_USAGE_STATS_ENABLED="0",
            COE_AGREE="1",
        )

    def request(self, path, body=None):
        data = [] if body is None else ["--json", json.dumps(body)]
        return self.host.run("curl", "-sS", "--fail-with-body", "--noproxy", "*", *data, f"http://{HEAD}:8000{path}")

    def send_queries(self):
        for _ in range(QUERIES):
            assert "inside" in self.request("/predict", {"items": [{"input": [0.1] * 8}]})

    def write_cluster_files(self):
        """Write the files, and point `aws.yaml` at the hosts. Return its original content and its header's steps."""
        self.run("coe plan --write cluster", folder="shop")
        path = self.project / "cluster/aws.yaml"
        text = path.read_text()

        config = fillout_defaults(yaml.safe_load(text))  # Ray has defaults for AWS, but none for other providers
        config["provider"] = {
            "type": "external",
            "module": "lab_provider.LabProvider",
            "addresses": [HEAD, WORKER],
            "state": str(self.shared / "rented.json"),
        }
        config["auth"]["ssh_private_key"] = str(self.shared / "key")
        for section in (config, *config["available_node_types"].values()):
            section.pop("docker", None)
            section["initialization_commands"] = []

        path.write_text(text.splitlines(keepends=True)[0] + yaml.safe_dump(config))
        return yaml.safe_load(text), header_steps(text)


def header_steps(text):
    """Return the header's commands by section, except for AWS's network setup and the interactive `ray attach`."""
    sections = []
    for line in text.splitlines():
        if line.startswith("# ") and line.endswith(":"):
            sections.append([])
        elif line.startswith(("#   ray ", "#   coe ")) and "ray attach" not in line:
            sections[-1].append(line.removeprefix("#").strip())
    return sections


def download_wheels(requirements, folder):
    if "COE_WHEELS" in os.environ:
        return Path(os.environ["COE_WHEELS"])

    subprocess.run([sys.executable, "-m", "venv", folder / "venv"], check=True)
    subprocess.run([folder / "venv/bin/pip", "download", "-q", "-d", folder, "-r", requirements, "boto3"], check=True)
    return folder


def boot(host, config, shared, wheels):
    """Give a host the home folder of Ray's images, an empty Python environment and an SSH server."""
    (host.disk / "passwd").write_text("ubuntu:*:0:0::/home/ray:/bin/bash\nsshd:*:100:100::/run/sshd:/bin/false\n")
    (host.disk / "hosts").write_text(f"127.0.0.1 localhost\n{host.address} {host.name}\n")
    script = f"""
        mkdir -p {DISK}/homes/ray
        mount -t overlay overlay -o lowerdir={DISK}/homes:/home /home
        mount --bind {DISK}/home /home/ray
        mount --bind {DISK}/passwd /etc/passwd
        mount --bind {DISK}/hosts /etc/hosts
        mount -t tmpfs tmpfs /run
        mkdir -m 755 /run/sshd
        {sys.executable} -m venv /home/ray/venv
        cp {shared}/lab_provider.py /home/ray/venv/lib/python*/site-packages
    """
    host.run("sh", "-ec", script)

    options = config["docker"]["run_options"]
    variables = [
        *(option.removeprefix("--env ") for option in options if option.startswith("--env ")),
        f"PATH=/home/ray/venv/bin:{SYSTEM_PATH}",
        f"PIP_FIND_LINKS={wheels}",
        "PIP_NO_INDEX=1",
        "PIP_COMPILE=0",
        "PIP_CONFIG_FILE=/dev/null",
        "RAY_USAGE_STATS_REPORT_URL=",
    ]
    (host.disk / "home/.bashrc").write_text(f"export {shlex.join(variables)}\n")

    sshd = [shutil.which("sshd", path=SYSTEM_PATH), "-De", "-f", "/dev/null", "-h", str(shared / "key")]
    host.begin([*sshd, f"-oAuthorizedKeysFile={shared}/key.pub", "-oStrictModes=no"], host.disk / "sshd.log")


def wait_for(words, read):
    """Return the output of `read` once it contains these words."""
    deadline_s = time.monotonic() + TIMEOUT_S
    while True:
        try:
            output = read()
        except RuntimeError as error:
            output = str(error)

        if words in output:
            return output
        assert "DEPLOY_FAILED" not in output, output
        assert time.monotonic() < deadline_s, output
        time.sleep(15)


@pytest.fixture
def lab(tmp_path):
    if (reason := why_not()) is not None:
        pytest.skip(f"needs a network namespace: {reason}")
    if not all(shutil.which(program, path=SYSTEM_PATH) for program in ("sshd", "rsync", "curl")):
        pytest.skip("needs sshd, rsync and curl")

    with hosts(tmp_path / "hosts") as lab:
        yield lab


def test_the_header_leads_to_a_report_an_update_and_a_kept_ledger(lab, tmp_path):
    shared = tmp_path / "shared"
    shared.mkdir()
    shutil.copy(Path(__file__).with_name("lab_provider.py"), shared)
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", shared / "key"], check=True)

    laptop = Laptop(lab.start("laptop", LAPTOP), shared)
    write_quick_starter(laptop.project)
    settings = laptop.project / "coe.yaml"
    settings.write_text(settings.read_text().replace(", aws/c7i.xlarge]", "]") + SETTINGS)  # for two nodes
    config, (start, update, shutdown) = laptop.write_cluster_files()
    assert config["max_workers"] == 1

    wheels = download_wheels(laptop.project / "cluster/requirements.txt", tmp_path / "wheels")
    nodes = [lab.start("head", HEAD), lab.start("worker", WORKER)]
    for node in nodes:
        boot(node, config, shared, wheels)

    # Start.
    *launch, status, report = start
    for command in launch:
        laptop.run(command)
    wait_for("status: RUNNING", lambda: laptop.run(status))
    laptop.send_queries()

    wait_for(f'"answered": {QUERIES}', lambda: laptop.run(report.replace("coe report", "coe report --json")))
    print(laptop.run(report))
    assert "self-check" not in laptop.request("/live.json")

    # An update that is wrong on the worker fails its self-check there, and the running replicas keep answering.
    models = laptop.project / "models.py"
    source = models.read_text()
    models.write_text(source + WRONG_ON_THE_WORKER)
    laptop.write_cluster_files()
    for command in update:
        laptop.run(command)

    assert "self-check" in wait_for("DEPLOY_FAILED", lambda: laptop.run(status))
    laptop.send_queries()

    # The next update repairs it.
    models.write_text(source + RIGHT_EVERYWHERE)
    laptop.write_cluster_files()
    for command in update:
        laptop.run(command)

    wait_for("status: RUNNING", lambda: laptop.run(status))
    laptop.send_queries()

    # Shut down.
    *stop, final_report = shutdown
    for command in stop:
        laptop.run(command)
    for node in nodes:
        node.end()

    print(laptop.run(final_report))
    bills = json.loads(laptop.run(f"{final_report} --json 2> /dev/null"))
    assert len(bills) >= 2
    assert sum(bill["served"]["answered"] for bill in bills) == 3 * QUERIES
