"""A rollback to a release whose `coe.yaml` had other defaults and keys."""

import json
import shutil

import pytest
import yaml

import coe
from coe.project import history
from coe.project.file import FILE
from coe.project.release_files import store_text, stored_path
from coe.types import Scaling
from tests.journeys.commands import run
from tests.project.test_rollback import change_models, checked, cluster, edit, up  # noqa: F401

pytestmark = pytest.mark.slow


def rewrite_as_version_1(folder):
    """Give the latest release a copy of `coe.yaml` with retired keys, and records that state no version for it."""
    cache = coe.open(folder).cache
    known = history.read_history(cache, is_local=False)
    *earlier, release = known.releases

    keys = yaml.safe_load((folder / FILE).read_text()) | {"defaults": 1, "lazy_advice": False}
    files = {FILE: store_text(cache, yaml.safe_dump(keys))}
    for name in (history.SOURCES, history.SAMPLES):
        fields = json.loads(stored_path(cache, release.files[name]).read_text())
        del fields["file_version"]
        files[name] = store_text(cache, json.dumps(fields))

    release = release.model_copy(update={"files": release.files | files})
    history.write_history(cache, known.changed(releases=(*earlier, release)))


@pytest.mark.parametrize(("is_earlier", "limits"), [(True, (100, False)), (False, (None, True))])
def test_a_rollback_restores_the_defaults_that_the_release_had(checked, tmp_path, cluster, is_earlier, limits):  # noqa: F811
    shop = shutil.copytree(checked, tmp_path / "shop")
    edit(shop, service={"scaling": {"min_replicas": 2}})
    up(shop)
    first = cluster.plan
    if is_earlier:
        rewrite_as_version_1(shop)

    # The second rollback opens the release as the first has stored it again.
    for options in ((), ("--resume",)):
        change_models(shop)
        up(shop, *options)
        run(shop, "up", "--rollback")

        scaling = Scaling.model_validate(cluster.args["scaling"])
        assert (cluster.plan, scaling.max_replicas, scaling.rent_beyond_plan) == (first, *limits)
