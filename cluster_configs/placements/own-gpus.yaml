# Your own servers: the ensemble on the older GPUs, and the large model on the newer one.
machines:
  - old-server:
      vcpus: 16
      memory_gib: 64
      accelerator: T4
      accelerators_per_node: 2
      usd_per_hour: 0.20  # depreciation and power, for the whole server
      quota: 2            # the number of these servers that you have
  - new-server:
      vcpus: 16
      memory_gib: 64
      accelerator: RTX-4090
      usd_per_hour: 0.35
      quota: 1
placement:
  first: {machine: old-server, replicas: 1}   # a whole GPU each
  second: {machine: old-server, replicas: 1}
  large: new-server
