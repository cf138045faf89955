# Written by coe from plan 69e79bdbb9ad (digits): settings for coe report in this folder
name: digits
models:
  dense: deployed
  conv: deployed
  recurrent: deployed
  large: deployed
service: {}
