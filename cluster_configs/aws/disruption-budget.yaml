# Written by coe from plan ef6c71ebac1b (digits): disruption budget that lets Kubernetes drain one node at a time
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: digits
spec:
  minAvailable: 2
  selector:
    matchLabels:
      coe.dev/service: digits
