# Written by coe from plan 8c0bc1c055e9 (digits): settings for coe report in this folder
name: digits
models:
  logistic: deployed
  conv: deployed
  recurrent: deployed
  large: deployed
service:
  billing:
    split: work
