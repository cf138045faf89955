"""Language-model servers as supervised processes, without Ray.

`command` reads a model's `serve:`, `server` is one run of it, and `supervisor` replaces a run that has ended or hangs.
"""
