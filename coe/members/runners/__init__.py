"""Runners: one module for each library or protocol that runs a model."""
