"""Writers of cluster files: KubeRay, Ray's cluster launcher and systemd."""
