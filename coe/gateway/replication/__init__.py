"""The state that several gateways share, and its journal."""
