"""The planner's choice of precision, in projects that plan GPUs from a machine without one."""

import numpy as np
import pytest

import coe
from coe.cascade.rounding import NO_ROUNDING
from coe.cost.gpu_time import Work
from coe.cost.savings import saving_breakdown
from coe.errors import InvalidInput
from coe.io.storage import files
from coe.members.base import BatchReply
from coe.members.profiling import estimate, stopwatch
from coe.members.runners.torch_runner import TorchRunner
from coe.project.stages import cpu_timer, precisions, timings
from coe.types import BatchTiming, Profile, Profiles
from tests.gpu.gpu_case import project

pytestmark = pytest.mark.slow

SIGN = {"torch": "gpu_nets:Sign"}
RESNET = Work(calls=175, weights=25.6e6, flops=8.2e9, activations=80e6, peak_activations=2.4e6)
ENSEMBLE = {
    "models": {"first": SIGN, "second": SIGN, "net": SIGN},
    "cascade": [{"ask": ["first", "second"], "answer_if": "all agree"}, "net"],
}
NETS = """
import torch

class Scaled(torch.nn.Module):
    def __init__(self, scale=1.0, offset=0.0):
        super().__init__()
        self.sides, self.scale, self.offset = torch.nn.Parameter(torch.tensor([-1.0, 1.0])), scale, offset
    def forward(self, x):
        return ((x[:, :1] + self.offset) - self.offset) * self.scale * self.sides / self.scale

class OnlyFloat32(Scaled):
    def forward(self, x):
        return x.float()[:, :1] @ self.sides[None]
"""


@pytest.fixture(autouse=True)
def _as_large_as_resnet(tmp_path, monkeypatch):
    monkeypatch.setattr(cpu_timer, "TIMING_S", 0.01)
    monkeypatch.setattr(estimate, "forget_caches", lambda: bool)
    monkeypatch.setattr(estimate, "time_call", lambda _: stopwatch.CallTime(1.0))
    monkeypatch.setattr(TorchRunner, "work", lambda *_: RESNET)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / ".cache"))
    (tmp_path / "scaled_nets.py").write_text(NETS)


def scaled(**options):
    return {"torch": "scaled_nets:Scaled", "options": options}


def served(plan):
    return {member.name: member.gpu_precision for member in plan.pool.members}


def text_of(check):
    return " ".join(str(check).split())


def test_the_default_costs_what_float16_does_and_the_baseline_what_float32_does(tmp_path):
    def month(**keys):
        return coe.monthly(project(tmp_path, SIGN | keys, "2000/s").plan())

    half, single = month(precision="float16"), month(precision="float32")
    check = project(tmp_path, SIGN, "2000/s").check()
    default = coe.monthly(check.plan)

    assert default.usd == half.usd < 0.6 * single.usd
    assert default.single_usd == single.single_usd
    assert served(check.plan) == {"net": "float16"}
    assert [line.source for line in saving_breakdown(check.plan).lines if line.saved_usd] == ["precision"]
    assert "for net alone in float32" in text_of(check)
    assert "Certified: at most 5 points lower" in text_of(check)
    assert "This covers the rounding of net in float16." in text_of(check)


def test_a_written_cascade_keeps_its_names_and_a_pin_holds(tmp_path):
    models = ENSEMBLE["models"] | {"second": SIGN | {"precision": "float32"}}
    opened = project(tmp_path, SIGN, "500/s", **ENSEMBLE | {"models": models}, placement=dict.fromkeys(models, "T4"))

    plan = opened.plan()

    assert served(plan) == {"first": "float16", "second": None, "net": "float16"}
    assert plan.cascade.certificate.precisions == {"first": "float16", "net": "float16"}
    placed = [name for placement in plan.all_placements for name in placement.members]
    assert sorted(placed) == sorted(models), "audits add no replica"
    assert plan.cascade.certificate.reference == "net"


def test_the_summary_gives_the_cascade_no_credit_for_float16(tmp_path, monkeypatch):
    small = RESNET.model_copy(update={"flops": 1e8, "activations": 1e6})
    monkeypatch.setattr(TorchRunner, "work", lambda runner, _: RESNET if runner._member.name == "net" else small)
    alone = coe.monthly(project(tmp_path, SIGN, "3000/s").plan())

    check = project(tmp_path, SIGN, "3000/s", **ENSEMBLE).check()

    assert coe.monthly(check.plan).usd < alone.usd
    assert f"Without a cascade, net alone in float16 would cost about ${alone.usd:,.0f}." in text_of(check)


def test_a_network_that_overflows_gets_bfloat16_where_a_gpu_has_it(tmp_path):
    on_l4 = project(tmp_path, scaled(scale=6e4), "500/s", machines=["aws/g6.xlarge"]).plan()
    on_t4 = project(tmp_path, scaled(scale=6e4), "500/s").check()

    assert served(on_l4) == {"net": "bfloat16"}
    assert served(on_t4.plan) == {"net": None}
    (note,) = (note for note in on_t4.notes if note.code == "stays_in_float32")
    assert "in float16 it overflows on" in note


@pytest.mark.parametrize(
    ("net", "reason"),
    [(scaled(offset=2000.0), "in float16 it changes"), ({"torch": "scaled_nets:OnlyFloat32"}, "fails")],
)
def test_a_network_that_float16_breaks_stays_in_float32(tmp_path, net, reason):
    check = project(tmp_path, net, "500/s").check()

    assert served(check.plan) == {"net": None}
    assert [reason in note for note in check.notes if note.code == "stays_in_float32"] == [True]


def test_a_precision_that_passes_its_trial_by_luck_is_refused_by_the_certificate(tmp_path, monkeypatch):
    monkeypatch.setattr(precisions, "CHANCE_CHANGES", 100)

    check = project(tmp_path, scaled(offset=2000.0), "2000/s").check()

    assert served(check.plan) == {"net": None}
    assert (
        coe.monthly(check.plan).usd
        == coe.monthly(project(tmp_path, SIGN | {"precision": "float32"}, "2000/s").plan()).usd
    )
    assert any("rows do not support the guarantee in float16" in note for note in check.notes)


def test_an_upgrade_keeps_a_certificate_that_float16_would_fail(tmp_path, monkeypatch):
    monkeypatch.setattr(precisions, "CHANCE_CHANGES", 100)
    models = dict.fromkeys(ENSEMBLE["models"], scaled(offset=2000.0))
    with monkeypatch.context() as earlier:
        earlier.setattr(precisions.Precisions, "chosen", {})
        earlier.setattr(timings.Timings, "rounding", lambda *_: NO_ROUNDING)
        earlier.setattr("coe.project.cache.release_id", lambda: "earlier")
        before = project(tmp_path, SIGN, "200/s", **ENSEMBLE | {"models": models}).plan()

    after = coe.open(tmp_path).plan()

    assert after.cascade.certificate == before.cascade.certificate
    assert not any(served(after).values())


def test_an_upgrade_keeps_the_certificate_of_a_pasted_cascade(tmp_path, monkeypatch):
    monkeypatch.setattr(precisions, "CHANCE_CHANGES", 100)
    small = RESNET.model_copy(update={"flops": 1e8, "activations": 1e6})
    monkeypatch.setattr(TorchRunner, "work", lambda runner, _: RESNET if runner._member.name == "net" else small)
    models = {"first": scaled(offset=2000.0), "net": scaled(offset=2000.0)}
    with monkeypatch.context() as earlier:
        earlier.setattr(precisions.Precisions, "chosen", {})
        earlier.setattr("coe.project.cache.release_id", lambda: "earlier")
        before = project(tmp_path, SIGN, "2000/s", models=models).plan().cascade.unmonitored

    after = project(tmp_path, SIGN, "2000/s", models=models, cascade=["first"]).plan().cascade

    assert before.members == ("first",)
    assert after.certificate == before.certificate


def timing(precision, seconds):
    facts = {"origin": "imported", "source": "a table", "date": "2026-12-01", "memory_gib": 0.1}
    timings = (BatchTiming(batch_size=64, latency_p50_s=seconds, latency_p99_s=seconds),)
    return Profile(member="net", accelerator="T4", timings=timings, precision=precision, **facts)


def test_given_timings_count_only_for_their_precision(tmp_path):
    def plan_with(given):
        if not isinstance(given, dict):
            files.write(tmp_path / "known.yaml", Profiles(profiles=(given,)))
        opened = project(tmp_path, SIGN, "500/s", timings=given if isinstance(given, dict) else "known.yaml")
        return opened.plan(), opened.profiles().find("net", "T4").origin

    for given in ({"net": {"T4": {64: "10 ms"}}}, timing("float32", 0.01), timing(None, 0.01)):
        plan, origin = plan_with(given)
        assert (served(plan), origin) == ({"net": None}, "imported")

    plan, origin = plan_with(timing("float16", 0.01))
    assert (served(plan), origin) == ({"net": "float16"}, "imported")
    assert coe.monthly(plan).single_usd > 2 * coe.monthly(plan).usd, "the baseline is estimated in float32"


def measure(opened, monkeypatch, wrong_rows=0, precisions=("float16",)):
    """Measure on a cluster whose T4 takes 20 ms in float16 and 200 in float32, and gets some rows wrong."""

    def on_the_cluster(pool, *_, rows, repeated, **__):
        profiles = []
        for member in pool.members:
            facts = {"member": member.name, "origin": "measured", "code": opened.predictions().sources[member.name]}
            profiles.append(timing(None, 0.02 if member.gpu_precision else 0.2).model_copy(update=facts))

            is_wrong = (np.arange(len(rows)) < wrong_rows) & ((member.gpu_precision or "float32") in precisions)
            answers = ((rows[:, 0] > 0) ^ is_wrong).astype(int)
            repeated(profiles[-1], BatchReply(np.eye(2, dtype=np.float32)[answers], answers=answers))
        return Profiles(profiles=tuple(profiles))

    monkeypatch.setattr("coe.serving.cluster.profile.profile_members", on_the_cluster)
    opened.measure("cluster")
    return coe.open(opened.folder)


def test_each_precision_keeps_its_own_measurement(tmp_path, monkeypatch):
    measure(project(tmp_path, SIGN), monkeypatch)

    opened = project(tmp_path, SIGN, "900/s", machines=["aws/g4dn.xlarge", "aws/c7i.xlarge"])
    month = coe.monthly(opened.plan())

    assert opened.profiles().find("net", "T4").timings[0].latency_p50_s == 0.02
    assert coe.read(tmp_path / ".coe/profiles.yaml").find("net", "T4").timings[0].latency_p50_s == 0.2
    assert month.single_usd >= 4 * month.usd


def test_a_measurement_in_float32_does_not_count_for_float16(tmp_path, monkeypatch):
    with monkeypatch.context() as earlier:
        earlier.setattr(precisions.Precisions, "chosen", {})
        measure(project(tmp_path, SIGN), earlier)

    assert coe.open(tmp_path).profiles().find("net", "T4").origin == "estimated"
    assert coe.read(tmp_path / ".coe/profiles.yaml").find("net", "T4").origin == "measured"


@pytest.mark.parametrize(("wrong_rows", "precision"), [(3, "float16"), (60, None)])
def test_the_outputs_of_a_gpu_decide(tmp_path, monkeypatch, wrong_rows, precision):
    opened = project(tmp_path, SIGN, "500/s")
    assert opened.plan().cascade.certificate.looks.questions == ()

    check = measure(opened, monkeypatch, wrong_rows).check()

    certificate = check.plan.cascade.certificate
    assert served(check.plan) == {"net": precision}
    assert (certificate.losses, len(certificate.looks.questions)) == ((3, 0) if precision else (0, 1))
    changes = [note for note in check.notes if note.code == "gpu_changes_decisions"]
    assert ["The certificate counts them as wrong." in note for note in changes] == [True] * bool(precision)


def test_a_written_cascade_that_a_gpu_gets_wrong_in_every_precision_is_refused(tmp_path, monkeypatch):
    pinned = dict.fromkeys(ENSEMBLE["models"], SIGN | {"precision": "float32"})
    opened = project(tmp_path, SIGN, **ENSEMBLE | {"models": pinned})
    assert not opened.check().refusal

    refusal = measure(opened, monkeypatch, 60, ("float32",)).check().refusal

    assert "counts 60 rows as wrong whose answer is another one on the T4" in refusal


def test_a_what_if_of_the_precision_keeps_the_students(tmp_path):
    promise = {"differs": "at most 10%", "p99": "2 s", "load": "2000/s"}
    opened = project(tmp_path, SIGN, promise=promise, students=["trees"], cascade=["net"])
    usd = coe.monthly(opened.plan()).usd

    assert coe.monthly(opened.plan(what_if={"net.precision": "float16"})).usd == usd
    assert coe.monthly(opened.plan(what_if={"net.precision": "float32"})).usd > 1.5 * usd


def test_the_remedy_for_a_list_of_precisions_keeps_the_reference_model(tmp_path):
    promise = {"differs": "at most 5%", "p99": "2 s", "load": "5/s"}

    with pytest.raises(InvalidInput, match="at most 5% from net`"):
        project(tmp_path, SIGN | {"precision": ["float32", "float16"]}, promise=promise).plan()


def test_only_the_planner_may_set_the_precision_on_gpus(tmp_path):
    with pytest.raises(InvalidInput, match="gpu_precision: is set by the planner"):
        project(tmp_path, SIGN | {"gpu_precision": "float16"}).plan()
