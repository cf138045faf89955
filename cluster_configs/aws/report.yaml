# Written by coe from plan a3bf3282b1d6 (digits): settings for coe report in this folder
name: digits
models:
  logistic: deployed
  conv: deployed
  recurrent: deployed
  large: deployed
service:
  ledger:
    parquet: s3://example/ledger
