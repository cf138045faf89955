"""The gateway's clients: tokens, their own provider keys, permissions and budgets."""
