# AWS: the ensemble on T4s, and the large model on L4s.
machines:
  - aws/g4dn.xlarge       # one T4, at the list price
  - aws/g6.xlarge: 0.70   # one L4, at your own price in dollars per hour
quotas:
  aws/g*: 32 vCPUs        # the part of your G instance quota that this service may use
placement:
  first: T4
  second: T4
  large: L4
