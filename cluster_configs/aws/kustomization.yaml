# Written by coe from plan ec9f8e1c64c1 (digits): kubectl apply -k . takes it
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- rayservice.yaml
- disruption-budget.yaml
secretGenerator:
- name: digits-tokens
  files:
  - tokens.yaml
  options:
    disableNameSuffixHash: true
