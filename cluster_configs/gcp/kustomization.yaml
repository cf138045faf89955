# Written by coe from plan bf4c1f801baa (digits): entry point for kubectl apply -k .
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- rayservice.yaml
- disruption-budget.yaml
configurations:
- kustomize-config.yaml
secretGenerator:
- name: digits-tokens
  files:
  - tokens.yaml
  options:
    disableNameSuffixHash: true
