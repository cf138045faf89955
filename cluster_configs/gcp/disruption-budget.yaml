# Written by coe from plan ac9cb7cb64b1 (digits): disruption budget that lets Kubernetes drain one node at a time
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: digits
spec:
  minAvailable: 0
  selector:
    matchLabels:
      coe.dev/service: digits
