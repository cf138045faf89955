models:                                         # a function in models.py builds each torch module
  small:  {torch: "models:net", weights: small.safetensors, options: {width: 8}}
  middle: {torch: "models:net", weights: middle.safetensors, options: {width: 16}}
  deep:   {torch: "models:net", weights: deep.safetensors, options: {width: 16, depth: 2}}
  large:  {torch: "models:net", weights: large.safetensors, options: {width: 24, depth: 2}}
data: photos                                    # one directory of images per class, not used in training
machines: [aws/c7i.xlarge, aws/g4dn.xlarge, aws/g6.xlarge]
promise: {accuracy: within 2% of large, p99: 200 ms, load: 1000/s}
