"""Simulated traffic and services that test certificates, drift alerts and learned gates."""
