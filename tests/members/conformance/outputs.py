"""One model, in each form in which users' code returns its outputs."""

import numpy as np
import pandas as pd

OWN_ORDER = ("spam", "ham")


def outputs(x, form, columns=(0, 1)):
    probs = np.exp(x) / np.exp(x).sum(axis=1, keepdims=True)
    dicts = [dict(zip(OWN_ORDER, row, strict=True)) for row in probs.tolist()]
    by_form = {
        "positions": lambda: probs[:, list(columns)],
        "numbers": lambda: probs.argmax(axis=1),
        "names": lambda: [max(row, key=row.get) for row in dicts],
        "dicts": lambda: dicts,
        "pipeline": lambda: [
            [{"label": name, "score": row[name]} for name in sorted(row, key=row.get)] for row in dicts
        ],
        "unnamed pipeline": lambda: [{"label": f"LABEL_{row.argmax()}", "score": float(row.max())} for row in probs],
        "columns": lambda: dict(zip(OWN_ORDER, probs.T, strict=True)),
        "labeled matrix": lambda: {"label": by_form["names"](), "scores": probs},
        "scored label": lambda: [{"verdict": max(row, key=row.get), "score": max(row.values())} for row in dicts],
        "frame": lambda: pd.DataFrame(dicts),
        "series": lambda: list(map(pd.Series, dicts)),
    }
    return by_form[form]()
