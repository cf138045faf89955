"""Helpers that the tests of several packages share: factories, example cases, stand-ins and pytest plugins.

A helper that only one package's tests use belongs beside them.
"""
