"""What all code on a Ray cluster shares: node labels, instance types of nodes, and versions of deployments."""
