# Written by coe from plan 3ced1dd6cb60 (digits): settings for coe report in this folder
name: digits
models:
  dense: deployed
  conv: deployed
  recurrent: deployed
  large: deployed
service: {}
