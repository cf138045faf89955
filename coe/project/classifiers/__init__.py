"""A project of classifiers: from models and data to a served cascade."""
