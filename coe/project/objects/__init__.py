"""Writes a project from Python objects, for `Project.create` and `CascadeClassifier.save`."""
