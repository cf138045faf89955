"""The Ray cluster: connections, nodes and their instance types, uploads, and what the installed Ray can do."""
