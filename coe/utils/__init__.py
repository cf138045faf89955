"""Small helpers that know nothing of cascades."""
