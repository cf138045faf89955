# Written by coe from plan 218d9bcbd914 (digits): settings for coe report in this folder
name: digits
models:
  logistic: deployed
  conv: deployed
  recurrent: deployed
  large: deployed
service:
  ledger:
    parquet: gs://example/ledger
