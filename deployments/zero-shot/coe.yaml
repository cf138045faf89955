models:
  distilbert:
    transformers: distilbert/distilbert-base-uncased-finetuned-sst-2-english
    revision: 714eb0fa89d2f80546fda750413ed43d93601a13
    precision: float16
  bart:
    zero-shot: facebook/bart-large-mnli
    revision: d7645e127eaf1aefc7862fd59a17a5aa8558b8ce
    precision: float16
students: [e5]      # a small encoder, trained on bart's answers
data: {file: sentences.csv, classes: [negative, positive]}    # no labels
cascade:            # optional: by default, coe searches
  - {ask: [distilbert, student-e5.float16], answer_if: all agree and confidence}
  - bart
placement: {distilbert: T4, student-e5.float16: L4, bart: L4}  # optional too
machines: [aws/g4dn.xlarge, aws/g6.xlarge]
promise: {differs: at most 5% from bart, p99: 2 s, load: 5000/s}
