models: {linear: linear.skops, bayes: bayes.skops, network: network.skops, large: large.skops}
data: images.npz                                # labeled images of 32 x 32 pixels, not used in training
cascade:                                        # escalate only when the small models disagree
  - {ask: [network, linear, bayes], answer_if: all agree}
  - large
machines:
  - gateway: {vcpus: 4, memory_gib: 8, usd_per_hour: 0.02, quota: 1}
  - aws/m6i.xlarge
sites:                                          # your own machines are at the ingress, and the cloud's behind the link
  ingress: store
  links:
    cloud: {round_trip: 40 ms, bandwidth: 10 Mbit/s, usd_per_gb: 2}    # a cellular uplink
timings:                                        # latency by batch size on one core; fixed, so every machine gets the same plan
  linear:  {core: {1: 1 ms, 8: 2 ms}}
  bayes:   {core: {1: 1 ms, 8: 2 ms}}
  network: {core: {1: 1 ms, 8: 2 ms}}
  large:   {core: {1: 20 ms, 8: 100 ms}}
memory_gib: {large: 10}                         # as if it were too large for the edge
promise: {accuracy: within 2.5% of large, p99: 500 ms, load: 20/s}
