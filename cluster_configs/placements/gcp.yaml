# Google Cloud: the ensemble on both GPU types, and the large model on L4s.
machines:
  - gcp/n1-standard-4-t4  # one T4
  - gcp/g2-standard-4     # one L4
prices: {discount: 10%}   # your discount on the list prices
quotas:
  gcp/T4: 4 GPUs
  gcp/L4: 4 GPUs
placement:
  first: T4
  second: L4
  large: L4
