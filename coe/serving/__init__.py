"""The Ray Serve deployments: the router, the members' replicas, their connections, and the cluster beneath."""
