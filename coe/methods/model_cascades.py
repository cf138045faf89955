"""Efficient Inference With Model Cascades (Lebovitz et al., TMLR 2023): conditional execution of pretrained models.

Models run in order of increasing cost. The next one runs only if the current model's maximum softmax probability is below a
threshold. Sweeping the threshold gives a cost-accuracy curve for each pair, and the best points form the Pareto front.

    front = coe.search(predictions, costs, "large", max_loss=0.01, space=model_cascades.SPACE)
    cascade = coe.certify(front, predictions)
    print(cascade.explain())

For pairs, every threshold is tried. For three models, 20 thresholds are tried for the first and every threshold for the second.
"""

from __future__ import annotations

from coe.cascade.space import Space

SPACE = Space(first_members=1, last_members=1, carry=(False,), rules=("score",), tiers=3)
"""All ordered pairs and triples of single models, gated by their maximum probability."""
