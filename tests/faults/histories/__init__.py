"""Seeded histories of a whole service: the real routers in virtual time, before simulated replicas and clients.

`draws` turns a seed into a setting, `world` runs it, and `promises` checks the guide against what the clients saw.

    python -m tests.faults.histories COUNT [--first SEED]
"""
