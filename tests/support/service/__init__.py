"""Served plans under load, disturbances and updates."""
