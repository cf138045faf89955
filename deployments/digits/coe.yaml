models:
  logistic:  logistic.skops
  conv:      {torch: "models:conv", weights: conv.safetensors}
  recurrent: {torch: "models:recurrent", weights: recurrent.safetensors}
  large:     {torch: "models:large", weights: large.safetensors}
data: digits.csv                                # labeled rows, not used in training
cascade:                                        # escalate only when the small models disagree
  - {ask: [logistic, conv, recurrent], answer_if: all agree}
  - large
machines: laptop                                # simulated nodes; for real instance types: [aws/g4dn.xlarge, aws/g6.xlarge]
timings:                                        # latency by batch size on one core; fixed, so every machine gets the same plan
  logistic:  {core: {1: 0.1 ms, 64: 0.2 ms}}
  conv:      {core: {1: 0.3 ms, 64: 1.5 ms}}
  recurrent: {core: {1: 0.7 ms, 64: 3 ms}}
  large:     {core: {1: 5 ms, 4: 14 ms, 64: 220 ms}}
memory_gib: {conv: 5, recurrent: 12, large: 13}    # as if they were networks of the usual size
promise: {accuracy: within 2.5% of large, p99: 700 ms, load: 60/s}
