"""A scikit-learn estimator that trains, searches and certifies a cascade in one `fit`.

    model = coe.CascadeClassifier([ridge, forest], max_loss=0.01).fit(X, y)
    print(model.certificate_)
    model.predict(X_new)
    model.save("my-cascade")              # a folder for `coe.open`, `coe check` and `coe up`

The rows are split three ways. The estimators are trained on the training split, cascades are searched on the
calibration split, and the best one is certified on the certification split, with the functions that `coe check` uses.
"""

from coe.errors import Unavailable

try:
    from coe.estimator.estimator import CascadeClassifier
except ImportError as error:
    raise Unavailable(
        f"CascadeClassifier needs scikit-learn and skops ({error}): pip install scikit-learn skops"
    ) from error

__all__ = ["CascadeClassifier"]
