"""Drawn projects, and independent searches and simulators to compare the planner with."""
