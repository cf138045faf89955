"""Brings a route's stored state to today's form. `coe.gateway.migrations` does so for the gateway's other files.

One thing cannot be converted: task keys are hashes of prompts, which are not stored. `Tasks.inherited` therefore lists
the proofs whose keys have an earlier form.
"""

from __future__ import annotations

import json

from pydantic import TypeAdapter, ValidationError

from coe.gateway.routes.identity import owner_of
from coe.gateway.routes.investment import spending_plan
from coe.gateway.routes.money import NOBODY, OTHERS, TaskAccount
from coe.gateway.routes.proof import NEVER_COUNTED
from coe.gateway.routes.route_data import RouteData
from coe.gateway.routes.tasks import InheritedScope
from coe.gateway.routes.transitions import EVALUATION_INTERVAL


def read_state[StateT: RouteData](text: str, adapter: TypeAdapter[StateT]) -> StateT:
    """Parse and migrate a route's state.

    Raises:
        ValueError: If the text is not a dumped state.
    """
    try:
        state = adapter.validate_json(text)
    except ValidationError:  # Gateways read states every second, so other states are parsed only once.
        state = adapter.validate_json(_with_unpriced_counts(text))

    _scope_proofs(state)
    _open_accounts(state)
    return state


def _with_unpriced_counts(text: str) -> str:
    """Add counts to the models with unpriced replies. 0.2.0 stored only their names."""
    data = json.loads(text)
    match data:
        case {"proofs": dict(proofs)}:
            for proof in proofs.values():
                match proof:
                    case {"unpriced": list(models)}:
                        proof["unpriced"] = dict.fromkeys(map(str, models), NEVER_COUNTED)
    return json.dumps(data)


def _scope_proofs(state: RouteData) -> None:
    """Limit the proofs of 0.3.0 and earlier, which name no owner, to the clients that the route had by then."""
    tasks = [task for task, proof in state.proofs.items() if not proof.is_scoped]
    if not tasks:
        return

    clients = {client for month in state.bill.by_client.values() for client in month} - {NOBODY, OTHERS}
    owners = sorted({owner_of(client) for client in clients or {NOBODY}})
    for task in tasks:
        state.proofs[task].is_scoped = True
        state.tasks.inherited[task] = InheritedScope(owners)


def _open_accounts(state: RouteData) -> None:
    """Add the accounts and spending plans, which 0.4.0 and earlier did not keep."""
    for task, proof in state.proofs.items():
        if proof.seen and task not in state.bill.by_task:
            shadow_usd = sum(proof.usd.get(name, 0.0) for name in state.route.members)
            state.bill.by_task[task] = TaskAccount(proof_usd=shadow_usd, is_partial=True)
        if proof.plan is None and proof.seen >= EVALUATION_INTERVAL:
            proof.plan = spending_plan(proof, state.config_of(task))
