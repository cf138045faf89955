# Written by coe from plan d2dc0ea43170 (digits): settings for coe report in this folder
name: digits
models:
  dense: deployed
  conv: deployed
  recurrent: deployed
  large: deployed
service: {}
