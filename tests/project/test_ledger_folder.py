"""The folder in which a service on this machine writes its ledger."""

import coe
from coe.deploy.services.deployable import deployable
from coe.deploy.up.serve_config import project_serve_config
from coe.project.services import Service


def ledger_folder(folder, cluster):
    project = coe.open(folder)
    service = Service(project="shop", application="shop", cluster=cluster)
    config = project_serve_config(deployable(project), project.plan(), "local", None, service=service)
    return config["applications"][0]["args"]["ledger_dir"]


def test_on_a_running_ray_all_clones_share_it(starter):
    assert ledger_folder(starter, "head:6379") == "~/.coe/shop/ledger"


def test_on_a_private_ray_it_is_in_the_project(starter):
    assert ledger_folder(starter, "") == str(starter / ".coe/ledger")
