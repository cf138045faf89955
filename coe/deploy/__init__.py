"""Deploys, updates, rolls back and retrains a project's service.

commands      what `coe check`, `plan`, `up` and `report` do for a project of classifiers
up/           the steps that `coe up`, `serve run`, `serve deploy` and `bind` share, from `deployment` on
services/     which service a command means, its record and its bills
retraining/   new certificates and students from live traffic
build         `serve.yaml` and the folder of cluster files; manifests/ has KubeRay, `ray up` and systemd
flow          applies a change in Ray Serve, and waits until the service answers
doctor        what this machine or a cluster lacks
"""
