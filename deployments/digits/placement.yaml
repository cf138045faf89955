placement:                                      # one GPU per model; append this to coe.yaml to compare costs
  conv:      {machine: T4, replicas: 1}
  recurrent: {machine: T4, replicas: 1}
  dense:     {machine: T4, replicas: 1}
  large:     {machine: L4, replicas: 1}
