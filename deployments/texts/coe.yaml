models:
  words:  words.skops                           # scikit-learn pipelines that map a text to one of 77 intents
  pairs:  pairs.skops
  pieces: pieces.skops
  encoder: {function: "models:encoder", weights: encoder.npz}   # a sentence encoder from the Hugging Face Hub
data: questions.csv                             # labeled rows, not used in training
machines: [aws/c7i.large, aws/c7i.xlarge]
promise: {accuracy: within 2% of encoder, p99: 200 ms, load: 200/s}
