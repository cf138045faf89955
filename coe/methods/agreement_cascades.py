"""Cascades of ensembles: Agreement-Based Cascading for Efficient Inference (Kolawole et al., TMLR 2025, arXiv 2407.02348).

An ensemble of small models runs first. If they agree, their answer is returned; otherwise the query escalates to a larger model.

    front = coe.search(predictions, costs, "large", max_loss=0.01, space=agreement_cascades.SPACE)
    cascade = coe.certify(front, predictions)
    print(cascade.explain())

Agreement is a vote count, not a fraction. Every model call is billed, whereas the paper's public code bills ensembles at zero.
"""

from __future__ import annotations

from coe.cascade.space import Space

SPACE = Space(first_members=3, last_members=1, carry=(False,))
"""An ensemble of up to three models, gated by vote or by mean probability, followed by one larger model."""
