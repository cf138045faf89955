models:
  large: {zero-shot: facebook/bart-large-mnli, revision: d7645e127eaf1aefc7862fd59a17a5aa8558b8ce, precision: float16}
data: {file: sentences.csv, classes: [negative, positive]}     # review sentences without labels
machines: [aws/c7i.xlarge, aws/g4dn.xlarge, aws/g6.xlarge]
tokenization: pipelined
promise: {differs: at most 2%, p99: 500 ms, load: 5000/s}
