# Written by coe from plan 6fa0d9a9e43a (digits): settings for coe report in this folder
name: digits
models:
  logistic: deployed
  conv: deployed
  recurrent: deployed
  large: deployed
service:
  ledger:
    parquet: s3://example/ledger
