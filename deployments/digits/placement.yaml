placement:                                      # one GPU per network; append this to coe.yaml to compare costs
  conv:      {machine: T4, replicas: 1}
  recurrent: {machine: T4, replicas: 1}
  large:     {machine: L4, replicas: 1}
