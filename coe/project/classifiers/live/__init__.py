"""Evidence from a running service: its sample of inputs, late labels, and what its audits say about a certificate."""
