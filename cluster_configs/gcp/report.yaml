# Written by coe from plan 1ddd0c9dfa60 (digits): settings for coe report in this folder
name: digits
models:
  logistic: deployed
  conv: deployed
  recurrent: deployed
  large: deployed
service: {}
