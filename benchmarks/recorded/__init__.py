"""The readers of recorded data sets, under the paths that releases 0.2.0 to 0.4.0 documented."""
