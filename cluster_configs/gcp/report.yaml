# Written by coe from plan bf4c1f801baa (digits): settings for coe report in this folder
name: digits
models:
  logistic: deployed
  conv: deployed
  recurrent: deployed
  large: deployed
service:
  ledger:
    parquet: gs://example/ledger
