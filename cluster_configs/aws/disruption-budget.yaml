# Written by coe from plan a3bf3282b1d6 (digits): limits on evictions
# Drains take one pod at a time.
# Evicting the head interrupts the service; set service.kubernetes.protect_head to forbid it.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: digits
spec:
  minAvailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      coe.dev/service: digits
      coe.dev/rayservice: digits
