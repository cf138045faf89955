"""The GPUs' sustained rates against the published times that they come from."""

from __future__ import annotations

import numpy as np
import pytest

from benchmarks.planning import gpu_estimates, unfitted_gpu_times
from benchmarks.planning.hardware import counted_networks
from benchmarks.planning.published_gpu_times import MATRIX_PRODUCT_TFLOPS, published_times, quoted_times
from coe.cost.accelerators import accelerator
from coe.cost.estimate import COUNTED_ERROR
from coe.cost.gpu_rates import RATES
from tests.support.published_data import DATA, needs_data


def test_no_gpu_sustains_more_than_in_matrix_products():
    for name, measured in MATRIX_PRODUCT_TFLOPS.items():
        for precision, tflops in zip(("float32", "float16"), measured, strict=True):
            assert tflops is None or RATES.flops_per_s(accelerator(name), precision) <= 1e12 * tflops


@pytest.mark.parametrize("precision", ["float32", "float16"])
def test_batches_of_bert_on_a_t4_take_about_their_published_time(precision):
    times = [t for t in quoted_times() if t.is_text and (t.gpu, t.variant.precision) == ("T4", precision)]

    ratios = gpu_estimates.ratios([time for time in times if time.items >= 8], counted_networks(), RATES)

    assert 0.85 <= np.median(ratios) <= 1.2


def test_the_headroom_absorbs_a_whole_server_on_an_l4():
    ratios = gpu_estimates.end_to_end_ratios(counted_networks()).values()

    assert 1 / gpu_estimates.ABSORBED < min(ratios) <= max(ratios) < gpu_estimates.ABSORBED


@pytest.mark.slow
@needs_data("throughput_timm")
def test_the_rates_are_the_fit_and_the_stated_error_covers_the_held_out_one():
    times = published_times(DATA)
    works = counted_networks()

    fitted = gpu_estimates.fit(times, works)
    held_out, unmeasured = gpu_estimates.held_out_ratios(times, works)

    for name, value in vars(fitted).items():
        if name != "tflops":
            assert getattr(RATES, name) == pytest.approx(value, rel=0.01), name
    for bits, tflops in fitted.tflops.items():
        assert RATES.tflops[bits] == pytest.approx(tflops, rel=0.01)
    for ratios in (held_out, unmeasured):
        assert gpu_estimates.errors(ratios)["90% within"] <= COUNTED_ERROR


def test_the_stated_error_covers_an_rtx_pro_6000_that_no_fit_has_seen():
    assert gpu_estimates.errors(unfitted_gpu_times.max_q_ratios())["90% within"] <= COUNTED_ERROR


@pytest.mark.long
def test_the_stated_error_covers_recurrent_layers_on_a_v100_and_the_median_on_older_gpus():
    for table, ratios in unfitted_gpu_times.recurrent_ratios():
        assert 1 / gpu_estimates.ABSORBED < np.median(ratios) < gpu_estimates.ABSORBED, table
        assert "V100" not in table or gpu_estimates.errors(ratios)["90% within"] <= COUNTED_ERROR
