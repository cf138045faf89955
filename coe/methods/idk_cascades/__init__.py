"""IDK Cascades: Fast Deep Learning by Learning not to Overthink (Wang et al., UAI 2018, arXiv 1706.00885).

A fast model may answer "I don't know" (IDK), and only then is the accurate model called. The models are not retrained. Only the
IDK decision is learned, as a threshold on the maximum probability, a threshold on the entropy, or a small network.

    front = coe.search(predictions, costs, "large", max_loss=0.01, space=idk_cascades.ENTROPY)
    cascade = coe.certify(front, predictions)
    train = predictions.split("train")                                                 # not used for search or certification
    gates = neural_gates.train(stages_of(cascade, train, costs), trade=0.1)            # the paper's cost-aware network

The paper tries thresholds on a grid; this implementation tries every distinct threshold. `neural_gates` needs torch.
"""

from __future__ import annotations

from coe.cascade.space import Space

PROBABILITY = Space(first_members=1, last_members=1, carry=(False,), rules=("score",))
"""Two single models. The first answers if its maximum probability reaches a threshold."""
ENTROPY = Space(first_members=1, last_members=1, carry=(False,), rules=("entropy",))
"""Two single models. The first answers if the entropy of its probabilities is low."""
