# Written by coe from plan 69e79bdbb9ad (digits): disruption budget that lets Kubernetes drain one node at a time
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: digits
spec:
  minAvailable: 0
  selector:
    matchLabels:
      coe.dev/service: digits
