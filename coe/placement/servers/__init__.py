"""The planning of self-hosted language models: size, speed, placement and cost."""
