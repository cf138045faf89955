# Written by coe from plan 88025effd28d (example): disruption budget that lets Kubernetes drain one node at a time
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: example
spec:
  minAvailable: 3
  selector:
    matchLabels:
      coe.dev/service: example
