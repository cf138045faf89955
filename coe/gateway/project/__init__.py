"""A project with routes between language models."""
