"""Checks that a model is loaded correctly and gives the answers that its user expects."""
