# Written by coe from plan 267699826c4a (digits): settings for coe report in this folder
name: digits
models:
  dense: deployed
  conv: deployed
  recurrent: deployed
  large: deployed
service: {}
