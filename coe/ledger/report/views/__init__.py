"""Step 4: text, HTML, plots and FOCUS. Views lay out finished results, and price nothing."""
