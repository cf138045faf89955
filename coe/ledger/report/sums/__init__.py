"""Step 1: records are added up."""
