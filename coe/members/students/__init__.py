"""Students: cheap models that are trained on the reference model's answers. One module for each recipe."""
