"""The dashboard's data: the same sums and prices as in a report, for windows that end now."""
