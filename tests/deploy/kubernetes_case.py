"""A real Kubernetes control plane on the loopback interface, and the pods that KubeRay would create in it.

Neither KubeRay's operator nor a kubelet runs, so nodes are only records, and the tests set the status of pods. The CRD
is made from the schema that is recorded from KubeRay's; KUBERAY_CRD may name a `ray.io_rayservices.yaml` instead.
"""

from __future__ import annotations

import copy
import json
import os
import secrets
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml

from coe.deploy.manifests import kuberay
from coe.serving.cluster.local_cluster import free_port

LOOPBACK = "127.0.0.1"


def eventually(is_done: Callable[[], object]) -> None:
    deadline_s = time.monotonic() + 120
    while not is_done():
        assert time.monotonic() < deadline_s
        time.sleep(0.3)


@dataclass(frozen=True)
class ControlPlane:
    """Runs kubectl as an administrator."""

    programs: Path
    folder: Path
    port: int

    def __call__(self, *words: object, given: Any = None, check: bool = True) -> subprocess.CompletedProcess[str]:
        command = [self.programs / "bin/kubectl", "--kubeconfig=config", "--cache-dir=cache", *map(str, words)]
        done = subprocess.run(
            command, cwd=self.folder, input=json.dumps(given), capture_output=True, text=True, timeout=300
        )
        assert not check or done.returncode == 0, done.stderr
        return done

    def get(self, namespace: str, kind: str) -> dict[str, Any]:
        """Return the objects of a kind by name."""
        items = json.loads(self("get", "-n", namespace, kind, "-o", "json").stdout)["items"]
        return {item["metadata"]["name"]: item for item in items}

    def create(self, namespace: str, objects: list[Any], *, check: bool = True) -> subprocess.CompletedProcess[str]:
        listing = {"apiVersion": "v1", "kind": "List", "items": objects}
        return self("create", "-n", namespace, "-f", "-", given=listing, check=check)

    def create_restricted_namespace(self, name: str) -> None:
        self("create", "namespace", name)
        self("label", "namespace", name, "pod-security.kubernetes.io/enforce=restricted")

    def mark_ready(self, namespace: str, pod: str) -> None:
        status = {"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}}
        self("patch", "-n", namespace, "pod", pod, "--subresource=status", "--type=merge", "-p", json.dumps(status))

    def evict(self, namespace: str, pod: str) -> bool:
        """Ask for an eviction as `kubectl drain` does, and return whether the budgets allowed it."""
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod, "namespace": namespace}}
        path = f"/api/v1/namespaces/{namespace}/pods/{pod}/eviction"
        done = self("create", "--raw", path, "-f", "-", given=eviction, check=False)
        assert done.returncode == 0 or "violate the pod's disruption budget" in done.stderr, done.stderr
        return done.returncode == 0


def definition() -> dict[str, Any]:
    """The CustomResourceDefinition of RayService. Kubernetes' own types are left open: the API server checks pods."""
    recorded = yaml.safe_load(Path(kuberay.__file__).with_name("kuberay.schema.yaml").read_text())

    def structural(schema: dict[str, Any]) -> dict[str, Any]:
        if (ref := schema.get("$ref", "")).startswith("#"):
            return structural(recorded["$defs"][ref.rpartition("/")[2]])
        if ref or schema == {"type": "object"} or "type" not in schema:
            return {"x-kubernetes-preserve-unknown-fields": True}
        found = {key: schema[key] for key in ("type", "required", "enum", "minimum", "maximum") if key in schema}
        found |= {key: structural(schema[key]) for key in ("items", "additionalProperties") if schema.get(key)}
        inner = {name: structural(each) for name, each in schema.get("properties", {}).items()}
        return found | ({"properties": inner} if inner else {})

    schema = {"type": "object", "properties": {"spec": structural(recorded["properties"]["spec"])}}
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": "rayservices.ray.io"},
        "spec": {
            "group": "ray.io",
            "scope": "Namespaced",
            "names": {"kind": "RayService", "plural": "rayservices"},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}],
        },
    }


@contextmanager
def control_plane(programs: Path, folder: Path) -> Iterator[ControlPlane]:
    """Start etcd, the API server, the scheduler and the disruption controller."""
    store, peer, port = f"http://{LOOPBACK}:{free_port()}", f"http://{LOOPBACK}:{free_port()}", free_port()
    openssl = shutil.which("openssl") or programs / "bin/openssl"
    subprocess.run([openssl, "genrsa", "-out", folder / "key", "2048"], check=True, capture_output=True)

    token = secrets.token_hex(16)
    (folder / "tokens").write_text(f"{token},admin,admin,system:masters\n")
    server = {"server": f"https://{LOOPBACK}:{port}", "certificate-authority": str(folder / "apiserver.crt")}
    config = {
        "clusters": [{"name": "here", "cluster": server}],
        "users": [{"name": "admin", "user": {"token": token}}],
        "contexts": [{"name": "here", "context": {"cluster": "here", "user": "admin"}}],
        "current-context": "here",
    }
    (folder / "config").write_text(json.dumps({"apiVersion": "v1", "kind": "Config", **config}))
    kubectl = ControlPlane(programs, folder, port)

    with ExitStack() as stack:

        def start(program: str, flags: str) -> None:
            log = stack.enter_context((folder / f"{program}.log").open("w"))
            process = subprocess.Popen([programs / "bin" / program, *flags.split()], cwd=folder, stderr=log)
            stack.enter_context(process)
            stack.callback(process.kill)

        start("etcd", f"--listen-client-urls={store} --advertise-client-urls={store} --listen-peer-urls={peer}")
        start(
            "kube-apiserver",
            f"--etcd-servers={store} --bind-address={LOOPBACK} --advertise-address={LOOPBACK} --secure-port={port} "
            "--cert-dir=. --token-auth-file=tokens --authorization-mode=RBAC --endpoint-reconciler-type=none "
            "--service-cluster-ip-range=10.0.0.0/24 --service-account-issuer=here --service-account-key-file=key "
            "--service-account-signing-key-file=key --disable-admission-plugins=ServiceAccount,TaintNodesByCondition",
        )
        eventually(lambda: kubectl("get", "--raw=/readyz", check=False).returncode == 0)

        client = "--kubeconfig=config --secure-port=0 --leader-elect=false"
        start("kube-scheduler", client)
        start("kube-controller-manager", f"{client} --controllers=disruption")

        kubectl("apply", "--server-side", "-f", os.environ.get("KUBERAY_CRD", "-"), given=definition())
        eventually(lambda: kubectl("get", "rayservices", check=False).returncode == 0)
        yield kubectl


def pod_of(service: dict[str, Any], group: dict[str, Any], name: str) -> dict[str, Any]:
    """Return a group's pod with the label and the containers that KubeRay adds (common/pod.go, release 1.7)."""
    cluster = service["spec"]["rayClusterConfig"]
    is_head = "groupName" not in group
    template = copy.deepcopy(group["template"])
    ray = template["spec"]["containers"][0]

    if not is_head:
        inherited = {key: ray[key] for key in ("image", "securityContext", "env", "volumeMounts") if key in ray}
        template["spec"]["initContainers"] = [{"name": "wait-gcs-ready", **inherited}]
    elif cluster.get("enableInTreeAutoscaling"):
        resources = {"requests": {"cpu": "500m", "memory": "512Mi"}}
        own = {key: value for key, value in cluster["autoscalerOptions"].items() if key == "securityContext"}
        sidecar = {"name": "autoscaler", "image": ray["image"], "resources": resources, **own}
        template["spec"]["containers"].append(sidecar)

    labels = template["metadata"]["labels"] | group["labels"] | {"ray.io/node-type": "head" if is_head else "worker"}
    metadata = template["metadata"] | {"name": name, "labels": labels}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": template["spec"]}


def pods_of(service: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the pods of a new cluster, the head first."""
    cluster = service["spec"]["rayClusterConfig"]
    workers = [group for group in cluster["workerGroupSpecs"] for _ in range(group["replicas"])]
    name = service["metadata"]["name"]
    return [pod_of(service, group, f"{name}-{n}") for n, group in enumerate([cluster["headGroupSpec"], *workers])]
