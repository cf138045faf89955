"""`coe score`: a project's models applied to a whole table."""
