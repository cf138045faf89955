# Written by coe from plan 1638a244ddde (digits): settings for coe report in this folder
name: digits
models:
  logistic: deployed
  conv: deployed
  recurrent: deployed
  large: deployed
service:
  ledger:
    parquet: s3://example/ledger
