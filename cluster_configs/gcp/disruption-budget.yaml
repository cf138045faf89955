# Written by coe from plan bf4c1f801baa (digits): limits on evictions
# Drains take one pod at a time.
# Evicting the head interrupts the service; set service.kubernetes.protect_head to forbid it.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: digits
spec:
  minAvailable: 0
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      coe.dev/service: digits
      coe.dev/rayservice: digits
