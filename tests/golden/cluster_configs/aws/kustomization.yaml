# Written by coe from plan 88025effd28d (example): kubectl apply -k . takes it
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- rayservice.yaml
- disruption-budget.yaml
secretGenerator:
- name: example-tokens
  files:
  - tokens.yaml
  options:
    disableNameSuffixHash: true
