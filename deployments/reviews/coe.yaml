models:
  large: {transformers: distilbert/distilbert-base-uncased-finetuned-sst-2-english, revision: 714eb0fa89d2f80546fda750413ed43d93601a13}
data: sentences.csv     # review sentences without labels
machines: [aws/c7i.large]
promise: {differs: at most 2%, p99: 2 s, load: 200/s}
