"""Preprocessing of images for models."""
