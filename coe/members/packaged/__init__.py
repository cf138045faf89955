"""Models that another tool has packaged: MLflow's folders and registry, and archives such as SageMaker's ``model.tar.gz``.

None has a runner of its own. Each is resolved to the short form of the model file inside it.
"""
