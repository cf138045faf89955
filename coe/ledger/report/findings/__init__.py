"""Step 3: what a report says besides dollars: latency, accuracy, guarantees and notes."""
