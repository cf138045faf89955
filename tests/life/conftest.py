import sys

import pytest

from tests.journeys.measurements import fixed_measurements


@pytest.fixture(scope="module")
def world(tmp_path_factory):
    from tests.life.world import World  # imports Ray

    with pytest.MonkeyPatch.context() as patch, fixed_measurements():
        patch.setattr(sys, "path", sys.path.copy())
        yield World(tmp_path_factory.mktemp("life"), patch)
