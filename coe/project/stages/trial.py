"""`coe plan --measure ADDRESS --trial TYPE`: measures the models on one node that Ray's autoscaler rents for that."""

from __future__ import annotations

from coe.cost.machines import HERE, name_of
from coe.errors import InvalidInput, Problem
from coe.placement.trials import with_trial
from coe.project.folder import Notify
from coe.project.served_plan import last_served
from coe.project.stages.observations import store_observations, stored_observations
from coe.project.stages.plans import Plans
from coe.types import Offer, Prices
from coe.types.observations import Observations

TRIAL_MINUTES = 20
"""The assumed time for a node to start, to be measured, and to be released as idle."""


def describe_rent(offer: Offer) -> str:
    """Return the node of a trial with its estimated price."""
    return f"one {offer.node_type} for about {TRIAL_MINUTES} minutes (${offer.usd_per_hour * TRIAL_MINUTES / 60:.2f})"


def trial_offer(prices: Prices, name: str) -> Offer:
    """Return the instance type that `--trial` names, or raise `InvalidInput`."""
    rentable = [offer for offer in prices.offers if offer.market == "on_demand"]
    for offer in rentable:
        if name in (offer.node_type, name_of(offer)):
            return offer

    remedy = f"name one such as {rentable[0].node_type}" if rentable else "add one to `machines`"
    raise InvalidInput(Problem("--trial", "must be an on-demand instance type from `machines`", name, remedy))


def run_trial(plans: Plans, address: str, offer: Offer, notify: Notify) -> None:
    """Rent a node, measure the models on it, and store the timings with those of the service.

    Raises:
        InvalidInput: The address is this machine.
        Unavailable: The cluster cannot add such a node, or the measurement fails.
    """
    if address == HERE:
        raise InvalidInput(Problem("--measure", "must be a cluster for a trial", address, "give its head's address"))

    from coe.serving.cluster.trial_node import rented_node  # imports Ray

    # The work on this machine comes first, so that no rented node waits for it.
    plans.predictions.table()
    estimates = plans.timings.estimates()

    notify(f"renting {describe_rent(offer)}")
    with rented_node(address, offer):
        measured = plans.timings.measure_type(address, offer)
    notify("the trial is over, and Ray's autoscaler releases the node after its idle timeout")

    cache = plans.project.cache
    served = last_served(cache)
    known = stored_observations(cache) or (served and served.observations) or Observations()
    if measured:
        timings = with_trial(known.timings, measured, estimates)
        store_observations(cache, known.model_copy(update={"timings": timings, "version": Observations().version}))
