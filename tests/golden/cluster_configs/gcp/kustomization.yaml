# Written by coe from plan 95f0cc8869ea (example): entry point for kubectl apply -k .
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- rayservice.yaml
- disruption-budget.yaml
configurations:
- kustomize-config.yaml
secretGenerator:
- name: example-tokens
  files:
  - tokens.yaml
  options:
    disableNameSuffixHash: true
