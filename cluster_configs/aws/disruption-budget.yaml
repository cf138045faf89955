# Written by coe from plan 3ced1dd6cb60 (digits): disruption budget that lets Kubernetes drain one node at a time
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: digits
spec:
  minAvailable: 1
  selector:
    matchLabels:
      coe.dev/service: digits
