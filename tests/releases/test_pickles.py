"""Pickles of an earlier release lack the fields that were added since. `make test-upgrade` loads every type."""

import copy
import dataclasses
import json
import lzma
import pickle
import pkgutil
from importlib import import_module
from pathlib import Path

import pytest
from pydantic import BaseModel

import coe
from coe.placement.simulator.figures import Simulated
from coe.project.check.result import Check
from coe.utils.moved_modules import MODULES, RENAMED
from tests.support.fleet_case import aws_plan


def models_in(value):
    """Yield every pydantic model in a value, the innermost first."""
    if isinstance(value, tuple):
        for entry in value:
            yield from models_in(entry)
    elif isinstance(value, BaseModel):
        yield from models_in(tuple(vars(value).values()))
        yield value


def test_missing_fields_get_their_defaults_and_keep_the_fingerprint():
    plan = aws_plan()
    earlier = copy.deepcopy(plan)
    for model in models_in(earlier):
        for name in type(model).model_fields.keys() - model.model_fields_set:
            vars(model).pop(name, None)
    assert not hasattr(earlier.cascade, "has_audit_tier")

    loaded = pickle.loads(pickle.dumps(earlier))

    assert loaded == plan
    assert loaded.model_dump_json() == plan.model_dump_json()
    assert loaded.fingerprint() == plan.fingerprint()
    assert str(loaded) == str(plan)


def test_a_dataclass_gets_the_defaults_of_its_factories():
    names = [field.name for field in dataclasses.fields(Simulated) if field.name != "node_hours"]
    earlier = object.__new__(Simulated)
    vars(earlier).update(dict.fromkeys(names, 1))

    loaded = pickle.loads(pickle.dumps(earlier))

    assert vars(loaded) == vars(earlier) | {"node_hours": {}}


@pytest.mark.parametrize("error", [coe.Infeasible(["p99"], ["2 s"]), coe.GateExceeded(["p99"])], ids=["plan", "gate"])
def test_an_error_keeps_its_message(error):
    loaded = pickle.loads(pickle.dumps(error))

    assert (str(loaded), vars(loaded)) == (str(error), vars(error))


@pytest.mark.parametrize("release", ["0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0"])
def test_the_results_that_a_release_has_pickled_still_work(release):
    path = Path(__file__).parents[1] / "stored" / "pickles" / f"{release}.pkl.xz"
    stored = pickle.loads(lzma.decompress(path.read_bytes()))
    plan, check, simulation = stored["Plan"], stored["Check"], stored["Simulation"]

    assert plan.fingerprint() == stored["fingerprint"]
    assert "c7i.large" in plan.explain()
    assert "$130" in str(check)
    assert check.details()
    assert json.loads(json.dumps(check.as_dict()))["usd_per_month"] == pytest.approx(coe.monthly(plan).usd)
    assert simulation.plan == plan
    assert "latency" in str(simulation)


def test_a_check_keeps_the_warnings_that_it_had_before_notes_existed():
    earlier = object.__new__(Check)
    vars(earlier).update(name="shop", plan=aws_plan(), found=None, warnings=("Look at the data.",))

    assert "Look at the data." in pickle.loads(pickle.dumps(earlier)).warnings


def test_a_field_that_no_longer_exists_is_dropped():
    costs = coe.Costs(source="my bill", per_call={"small": 0.1})
    earlier = costs.model_copy()
    vars(earlier)["retired"] = True
    earlier.model_fields_set.add("retired")

    loaded = pickle.loads(pickle.dumps(earlier))

    assert vars(loaded) == vars(costs)
    assert loaded.model_fields_set == {"source", "per_call"}


def test_every_moved_name_leads_somewhere():
    for module, place in MODULES.items():
        assert import_module(module).__name__ == module
        assert import_module(place)

    for name, place in RENAMED.items():
        module, _, attribute = name.rpartition(".")
        assert getattr(import_module(module), attribute) is pkgutil.resolve_name(place)
