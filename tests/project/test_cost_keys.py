"""The keys on cost and placement accept common spellings, explain their errors, and warn if they have no effect."""

import re

import pytest

import coe
from coe.placement.schedule import schedule
from coe.project.file import read_project
from coe.project.keys.unused_keys import unused_key_notes
from coe.project.offers import offer_warnings, offers_of
from tests.support.invoice_case import request_on

NBSP = "\u00a0"
SPOT = "{p99: 300 ms, load: 5/s, spot: 100%}"
BOX = "{box: {vcpus: 8, memory_gib: 32, usd_per_hour: 0.1}}"
SLOW_LINK = "{ingress: shop, links: {cloud: {round_trip: 400 ms}}}"
TIMES = "{core: {1: 5 ms}, L4: {1: 1 ms, 4: 2 ms, 16: 4 ms}}"
KEYS = {
    "models": "{a: 'sign_models:predict', b: 'sign_models:predict', large: 'sign_models:predict'}",
    "data": "rows.csv",
    "machines": "[aws/g6.xlarge]",
    "timings": f"{{a: {TIMES}, b: {TIMES}, large: {TIMES}}}",
    "cascade": "[{ask: [a, b], answer_if: all agree}, large]",
    "promise": "{accuracy: within 10% of large, p99: 300 ms, load: 5/s}",
}


@pytest.fixture
def write(tmp_path):
    """Return a function that writes the project with the YAML of some keys replaced, and returns its folder."""
    (tmp_path / "sign_models.py").write_text("import numpy as np\npredict = lambda x: np.eye(2)[1 * (x[:, 0] > 0)]\n")
    rows = "".join(f"{n + 0.5},{n % 7 / 3},{int(n >= 0)}\n" for n in range(-100, 100))
    (tmp_path / "rows.csv").write_text("x,y,label\n" + rows)

    def write_keys(**keys):
        (tmp_path / "coe.yaml").write_text("".join(f"{key}: {text}\n" for key, text in (KEYS | keys).items()), "utf-8")
        return tmp_path

    return write_keys


def offers_in(folder):
    return offers_of(read_project(folder), "coe.yaml").offers


def warnings_in(folder):
    """Return the warnings about a project's instance types, if its plan rents the first."""
    offers = offers_in(folder)
    return list(offer_warnings(read_project(folder), offers, offers[:1]))


def test_shares_can_be_percentages(write):
    scaling = "{scaling: {target_utilization: 70%, confidence: 99.9 %}}"
    file = read_project(write(promise=SPOT, placement="{a: {share: 25%}}", service=scaling))

    assert (file.promise.spot, file.placement["a"][0].share) == (1, 0.25)
    assert (file.service.scaling.target_utilization, file.service.scaling.confidence) == (0.7, 0.999)


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"placement": "{large: {num_replicas: 2}}"}, "did you mean 'replicas'"),
        ({"placement": "{large: [{gpu: L4}]}"}, "known keys: machine, replicas"),
        ({"sites": "{ingress: a, links: {b: {round_trip: 1 ms, ping: 1}}}"}, "known keys: round_trip, bandwidth"),
        ({"promise": SPOT.replace("100", "150")}, "promise.spot: must be <= 1"),
        ({"quotas": "{L4: 1 GPU}"}, "did you mean `aws/L4`"),
        ({"quotas": "{L4: 1 GPU}", "machines": "gcp"}, "did you mean `gcp/L4`"),
        ({"machines": "[L4]"}, "did you mean aws/g6.xlarge or gcp/g2-standard-4"),
        ({"machines": "[aws/t4]"}, "did you mean aws/g4dn.xlarge?"),
        ({"machines": f"[{{aws/g6.xlarge:{NBSP}0.5}}]"}, "aws/g6.xlarge:<no-break space>0.5"),
        ({"placement": f"\n{NBSP}{NBSP}large: L4"}, "<no-break space>large: is not a known key"),
        ({"placement": f"\n  a: L4\n  b:{NBSP}L4"}, "coe.yaml:9: has a no-break space (U+00A0) in column 5"),
        ({"service": f"{{scaling: {{max_cost: 3{NBSP}x}}}}"}, "3<no-break space>x"),
    ],
)
def test_an_error_names_its_cause(write, keys, message):
    with pytest.raises(coe.InvalidInput, match=re.escape(message)):
        offers_in(write(**keys))


@pytest.mark.parametrize(
    ("keys", "name"),
    [
        ({"quotas": f"{{gcp/L4: 1 GPU, aws/L4: 1{NBSP}GPU}}"}, "quotas.gcp/L4"),
        ({"quotas": "{aws/g*-spot: 8 vCPUs}"}, "quotas.aws/g*-spot"),
        ({"prices": "{discount: {aws: 10%, gcp: 10%}}"}, "prices.discount.gcp"),
        ({"prices": "{discount: 10%}", "machines": "[{aws/g6.xlarge: 0.7}]"}, "prices.discount"),
        ({"prices": "prices.yaml"}, "prices"),
        ({"machines": "[aws/g6.xlarge, aws/g6.xlarge-spot]"}, "promise.spot"),
        ({"machines": f"[{BOX}]", "sites": SLOW_LINK}, "sites.links.cloud"),
    ],
)
def test_a_key_that_applies_to_no_instance_type_is_named(write, tmp_path, keys, name):
    coe.write(tmp_path / "prices.yaml", coe.machines(["gcp/e2-standard-2"]))

    (note,) = warnings_in(write(**keys))

    assert note.code == "setting_unused"
    assert f"`{name}`" in note


@pytest.mark.parametrize(
    ("scaling", "name"),
    [
        ("target_ongoing_requests: 3, confidence: 0.9", "target_ongoing_requests"),
        ("target_ongoing_requests: 3, confidence: 0.9, policy: ongoing", "confidence"),
        ("min_replicas: {a: 2, large: 2}, node_start_s: 240", "min_replicas.a"),
        ("gpu_node_start_s: 400", "gpu_node_start_s"),
    ],
)
def test_an_autoscaling_key_without_effect_is_named(write, scaling, name):
    plan = schedule(request_on(coe.machines(["aws/c7i.large"]), 5, is_price_only=True))

    (note,) = unused_key_notes(read_project(write(service=f"{{scaling: {{{scaling}}}}}")), plan)

    assert f"`service.scaling.{name}`" in note


@pytest.mark.parametrize(
    ("keys", "name"),
    [
        ({"traffic": "{prompt_tokens: 200}"}, "traffic"),
        ({"most_tiers": 3}, "most_tiers"),
        ({"service": "{machine_image: ami-1}"}, "service.machine_image"),
        ({"service": "{scaling: {max_routers: 1}}"}, "service.scaling.max_routers"),
    ],
)
def test_a_planning_key_without_effect_is_named(write, keys, name):
    own_servers = coe.machines([{"box": {"vcpus": 8, "memory_gib": 32, "usd_per_hour": 0.1, "quota": 4}}])
    plan = schedule(request_on(own_servers, 5, is_price_only=True).with_workload(router_replicas=2))

    (note,) = unused_key_notes(read_project(write(**keys)), plan)

    assert f"`{name}`" in note


def test_stated_memory_has_no_effect_on_a_hosted_model(write):
    file = read_project(write(memory_gib="{large: 2}"))
    plan = schedule(request_on(coe.machines(["aws/c7i.large"]), 5, is_price_only=True))
    hosted = tuple(placement.model_copy(update={"api": "big"}) for placement in plan.placements)

    (note,) = unused_key_notes(file, plan.model_copy(update={"placements": hosted}))

    assert "`memory_gib.large`" in note
    assert not list(unused_key_notes(file, plan))


def test_a_discount_leaves_spot_prices_alone(write):
    machines = ["aws/g6.xlarge", "aws/g6.xlarge-spot"]
    on_demand, spot = (offer.usd_per_hour for offer in coe.machines(machines).offers)

    offers = offers_in(write(machines=str(machines), prices="{discount: 30%}", promise=SPOT))

    assert [offer.usd_per_hour for offer in offers] == pytest.approx([0.7 * on_demand, spot])


@pytest.mark.parametrize(
    ("keys", "code"),
    [
        ({"machines": "[{aws/g6.xlarge: 4}]"}, "price_far_from_list"),
        ({"machines": "[{aws/g6.xlarge: 587}]"}, "price_far_from_list"),
        ({"machines": "[{aws/p4d.24xlarge: 1}]"}, "price_far_from_list"),
    ],
    ids=["a count", "per month", "too low"],
)
def test_the_remedy_for_a_doubtful_price_gives_the_list_price(write, keys, code):
    (note,) = warnings_in(write(**keys))
    remedy, name = re.search(r"`(\{(aws/\S+): .*?)`", note).groups()
    corrected = write(**keys | {"machines": f"[{remedy}]"})

    assert note.code == code
    assert warnings_in(corrected) == []
    assert offers_in(corrected)[0].usd_per_hour == pytest.approx(coe.machines([name]).offers[0].usd_per_hour, rel=0.01)


@pytest.mark.parametrize("price", ["0.3", "1.4", "{usd_per_hour: 4, source: contract}"])
def test_a_plausible_or_confirmed_price_gets_no_warning(write, price):
    assert warnings_in(write(machines=f"[{{aws/g6.xlarge: {price}}}, {BOX}]")) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("keys", "exit_code", "message"),
    [
        ({"machines": "[{aws/g6.xlarge: {market: spot}}]"}, 3, "`spot: 100%`"),
        ({"placement": "{a: {batch_size: 4}, b: {batch_size: 16}}"}, 3, "a has 4 and b has 16"),
        ({"sites": SLOW_LINK}, 2, "site: shop"),
        ({"sites": SLOW_LINK, "machines": f"[aws/g6.xlarge, {BOX}]", "placement": "{a: L4}"}, 3, "cloud.round_trip"),
    ],
    ids=["only spot", "two batch sizes", "nothing at the ingress", "slow link"],
)
def test_a_project_without_a_plan_learns_which_key_to_change(write, keys, exit_code, message):
    with pytest.raises(coe.CoeError, match=re.escape(message)) as caught:
        coe.open(write(**keys)).plan()

    assert caught.value.exit_code == exit_code


@pytest.mark.slow
def test_the_check_names_an_untimed_gpu_and_an_overflow_until_it_works(write):
    keys = {
        "machines": "[aws/g6.xlarge, aws/c7i.large, aws/g4dn.xlarge]",
        "cascade": "[large]",
        "placement": "{large: [{machine: CPU, replicas: 1}, {machine: L4, replicas: 1, overflow: true}]}",
        "promise": "{accuracy: within 10% of large, p99: 300 ms, load: {mean: 100/s, peak: 200/s}}",
    }
    fixed = str(coe.open(write(**keys)).check())
    autoscaled = str(coe.open(write(**keys, service="{scaling: true}")).check())

    assert "Unused GPUs: 1 x T4 of g4dn.xlarge" in fixed
    assert "`placement.large.overflow`" in fixed
    assert "`placement.large.overflow`" not in autoscaled
