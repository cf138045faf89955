# Written by coe from plan 93c985cd8b84 (digits): Kubernetes drains one node at a time
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: digits
spec:
  minAvailable: 1
  selector:
    matchLabels:
      coe.dev/service: digits
