"""A project, which is a folder with a `coe.yaml`: from that file to a checked plan."""
