# Written by coe from plan ec9f8e1c64c1 (digits): Kubernetes drains one node at a time
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: digits
spec:
  minAvailable: 2
  selector:
    matchLabels:
      coe.dev/service: digits
