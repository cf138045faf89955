"""Evidence from a running service: its sample of inputs, late labels, and the students that learn from them."""
