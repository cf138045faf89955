"""Timings for `CascadeClassifier` that do not depend on the machine."""

from coe.estimator.timing import Timer

FAST_S = 1e-6
SLOW_S = 1e-4


def fix_timings(monkeypatch, slow):
    """Make the last estimator of the class `slow` 100 times slower than the others. Cascades take half its time."""

    def seconds(timer, name):
        slowest = [key for key, estimator in timer._estimators.items() if isinstance(estimator, slow)][-1:]
        return SLOW_S if name in slowest else FAST_S

    monkeypatch.setattr(Timer, "_time_scores", seconds)
    monkeypatch.setattr(Timer, "time_estimator", seconds)
    monkeypatch.setattr(
        Timer,
        "time_cascades",
        lambda timer, cascades, _predict, name: (seconds(timer, name), [seconds(timer, name) / 2] * len(cascades)),
    )
