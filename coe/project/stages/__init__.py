"""The cached stages from `coe.yaml` to a plan. `pipeline` lists and connects them."""
