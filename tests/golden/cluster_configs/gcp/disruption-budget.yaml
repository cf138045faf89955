# Written by coe from plan 95f0cc8869ea (example): limits on evictions
# Drains take one pod at a time.
# Evicting the head interrupts the service; set service.kubernetes.protect_head to forbid it.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: example
spec:
  minAvailable: 3
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      coe.dev/service: example
      coe.dev/rayservice: example
