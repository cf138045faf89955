models:                 # sentence encoders from the Hugging Face Hub, each with a linear head
  small: {embeddings: sentence-transformers/all-MiniLM-L6-v2, head: small.skops, revision: 1110a243fdf4706b3f48f1d95db1a4f5529b4d41}
  large: {embeddings: sentence-transformers/all-mpnet-base-v2, head: large.skops, revision: e8c3b32edf5434bc2275fc9bab85f82640a19130}
data: rest.csv          # labeled rows, not used to train the heads
machines: [aws/c7i.large, aws/c7i.xlarge]
promise: {accuracy: within 2% of large, p99: 2 s, load: 200/s}
