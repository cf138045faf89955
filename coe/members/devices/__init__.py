"""CPUs and GPUs: which device a model gets, and how each engine runs on it."""
