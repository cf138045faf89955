# Written by coe from plan ac9cb7cb64b1 (digits): settings for coe report in this folder
name: digits
models:
  dense: deployed
  conv: deployed
  recurrent: deployed
  large: deployed
service: {}
