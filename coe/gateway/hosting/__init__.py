"""A gateway project with self-hosted language models."""
