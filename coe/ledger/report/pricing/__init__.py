"""Step 2: sums become the bill, and the cost of the baseline on the same traffic."""
