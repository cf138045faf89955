# Written by coe from plan 0b2b3674dc45 (digits): settings for coe report in this folder
name: digits
models:
  logistic: deployed
  conv: deployed
  recurrent: deployed
  large: deployed
service:
  billing:
    split: work
