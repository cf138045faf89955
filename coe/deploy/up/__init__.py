"""Deployment, benchmarking and simulation of a project's plan."""
