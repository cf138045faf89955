# Written by coe from plan 1d350f2f1fb4 (digits): settings for coe report in this folder
name: digits
models:
  logistic: deployed
  conv: deployed
  recurrent: deployed
  large: deployed
service:
  billing:
    split: work
