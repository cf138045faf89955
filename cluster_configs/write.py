"""Write the cluster files in this folder again, from the models of `deployments/digits`.

python cluster_configs/write.py [FOLDER]
"""

from __future__ import annotations

import runpy
import shutil
import sys
import tempfile
from pathlib import Path

import coe
from coe.deploy.up.serve_config import write_cluster_files
from coe.io.storage import files
from coe.types import BearerTokens

HERE = Path(__file__).parent
EXAMPLE = HERE.parent / "deployments" / "digits"
CLOUDS = {
    "aws": {
        "machines": ["aws/g4dn.xlarge", "aws/g6.xlarge"],
        "placement": {"conv": "T4", "recurrent": "T4", "large": "L4"},
    },
    "gcp": {"machines": ["gcp/g2-standard-4"]},
}
"""The keys of the example's `coe.yaml` that each cloud replaces."""
LEDGERS = {"aws": "s3://example/ledger", "gcp": "gs://example/ledger"}
LEFT_OUT = ("coe", "project", "tokens.yaml", "Dockerfile", "requirements.txt", "*.service", "wheels")
"""Copies of the program and the models, and files that name versions and users of the machine that writes them."""


def write_all(target: Path) -> None:
    """Write a folder for each cloud."""
    runpy.run_path(str(EXAMPLE / "models.py"))["write_all"]()
    with tempfile.TemporaryDirectory() as temporary:
        project, written = Path(temporary).resolve() / "digits", Path(temporary).resolve() / "cluster"
        shutil.copytree(EXAMPLE, project, ignore=shutil.ignore_patterns(".coe"))
        files.write(project / "tokens.yaml", BearerTokens(tokens=()))
        example = files.yaml_mapping(EXAMPLE / "coe.yaml") | {"memory_gib": {}}  # their real memory
        for cloud, keys in CLOUDS.items():
            example["service"] = {"access": {"tokens": "tokens.yaml"}, "ledger": {"parquet": LEDGERS[cloud]}}
            files.write_text(project / "coe.yaml", files.to_yaml(example | keys))
            write_cluster_files(coe.open(project), written)
            serve = written / "serve.yaml"
            files.write_text(serve, files.read_text(serve).replace(str(written), "/path/to/cluster"))
            shutil.rmtree(target / cloud, ignore_errors=True)
            shutil.copytree(written, target / cloud, ignore=shutil.ignore_patterns(*LEFT_OUT))


if __name__ == "__main__":
    write_all(Path(sys.argv[1]) if len(sys.argv) > 1 else HERE)
