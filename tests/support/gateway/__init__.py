"""Simulated providers, agents and routes for the LLM gateway."""
