"""Labelled data: file formats, labels, table rows and images."""
