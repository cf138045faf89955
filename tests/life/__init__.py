"""A stateful test of the life of a project: its clones, their commands and their service."""
