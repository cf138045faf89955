# Written by coe from plan a3bf3282b1d6 (digits): the fields of a RayService that overlays must change
nameReference:
- kind: Secret
  fieldSpecs:
  - kind: RayService
    path: spec/rayClusterConfig/headGroupSpec/template/spec/volumes/secret/secretName
  - kind: RayService
    path: spec/rayClusterConfig/headGroupSpec/template/spec/volumes/projected/sources/secret/name
  - kind: RayService
    path: spec/rayClusterConfig/headGroupSpec/template/spec/imagePullSecrets/name
  - kind: RayService
    path: spec/rayClusterConfig/workerGroupSpecs[]/template/spec/volumes/secret/secretName
  - kind: RayService
    path: spec/rayClusterConfig/workerGroupSpecs[]/template/spec/volumes/projected/sources/secret/name
  - kind: RayService
    path: spec/rayClusterConfig/workerGroupSpecs[]/template/spec/imagePullSecrets/name
  - kind: RayService
    path: spec/rayClusterConfig/headGroupSpec/template/spec/containers/env/valueFrom/secretKeyRef/name
  - kind: RayService
    path: spec/rayClusterConfig/headGroupSpec/template/spec/containers/envFrom/secretRef/name
  - kind: RayService
    path: spec/rayClusterConfig/headGroupSpec/template/spec/initContainers/env/valueFrom/secretKeyRef/name
  - kind: RayService
    path: spec/rayClusterConfig/headGroupSpec/template/spec/initContainers/envFrom/secretRef/name
  - kind: RayService
    path: spec/rayClusterConfig/workerGroupSpecs[]/template/spec/containers/env/valueFrom/secretKeyRef/name
  - kind: RayService
    path: spec/rayClusterConfig/workerGroupSpecs[]/template/spec/containers/envFrom/secretRef/name
  - kind: RayService
    path: spec/rayClusterConfig/workerGroupSpecs[]/template/spec/initContainers/env/valueFrom/secretKeyRef/name
  - kind: RayService
    path: spec/rayClusterConfig/workerGroupSpecs[]/template/spec/initContainers/envFrom/secretRef/name
  - kind: RayService
    path: spec/rayClusterConfig/autoscalerOptions/env/valueFrom/secretKeyRef/name
  - kind: RayService
    path: spec/rayClusterConfig/autoscalerOptions/envFrom/secretRef/name
  - kind: RayService
    path: spec/rayClusterConfig/gcsFaultToleranceOptions/redisUsername/valueFrom/secretKeyRef/name
  - kind: RayService
    path: spec/rayClusterConfig/gcsFaultToleranceOptions/redisPassword/valueFrom/secretKeyRef/name
  - kind: RayService
    path: spec/rayClusterConfig/authOptions/secretName
- kind: ConfigMap
  fieldSpecs:
  - kind: RayService
    path: spec/rayClusterConfig/headGroupSpec/template/spec/volumes/configMap/name
  - kind: RayService
    path: spec/rayClusterConfig/headGroupSpec/template/spec/volumes/projected/sources/configMap/name
  - kind: RayService
    path: spec/rayClusterConfig/workerGroupSpecs[]/template/spec/volumes/configMap/name
  - kind: RayService
    path: spec/rayClusterConfig/workerGroupSpecs[]/template/spec/volumes/projected/sources/configMap/name
  - kind: RayService
    path: spec/rayClusterConfig/headGroupSpec/template/spec/containers/env/valueFrom/configMapKeyRef/name
  - kind: RayService
    path: spec/rayClusterConfig/headGroupSpec/template/spec/containers/envFrom/configMapRef/name
  - kind: RayService
    path: spec/rayClusterConfig/headGroupSpec/template/spec/initContainers/env/valueFrom/configMapKeyRef/name
  - kind: RayService
    path: spec/rayClusterConfig/headGroupSpec/template/spec/initContainers/envFrom/configMapRef/name
  - kind: RayService
    path: spec/rayClusterConfig/workerGroupSpecs[]/template/spec/containers/env/valueFrom/configMapKeyRef/name
  - kind: RayService
    path: spec/rayClusterConfig/workerGroupSpecs[]/template/spec/containers/envFrom/configMapRef/name
  - kind: RayService
    path: spec/rayClusterConfig/workerGroupSpecs[]/template/spec/initContainers/env/valueFrom/configMapKeyRef/name
  - kind: RayService
    path: spec/rayClusterConfig/workerGroupSpecs[]/template/spec/initContainers/envFrom/configMapRef/name
  - kind: RayService
    path: spec/rayClusterConfig/autoscalerOptions/env/valueFrom/configMapKeyRef/name
  - kind: RayService
    path: spec/rayClusterConfig/autoscalerOptions/envFrom/configMapRef/name
- kind: ServiceAccount
  fieldSpecs:
  - kind: RayService
    path: spec/rayClusterConfig/headGroupSpec/template/spec/serviceAccountName
  - kind: RayService
    path: spec/rayClusterConfig/workerGroupSpecs[]/template/spec/serviceAccountName
- kind: PersistentVolumeClaim
  fieldSpecs:
  - kind: RayService
    path: spec/rayClusterConfig/headGroupSpec/template/spec/volumes/persistentVolumeClaim/claimName
  - kind: RayService
    path: spec/rayClusterConfig/workerGroupSpecs[]/template/spec/volumes/persistentVolumeClaim/claimName
- kind: PriorityClass
  fieldSpecs:
  - kind: RayService
    path: spec/rayClusterConfig/headGroupSpec/template/spec/priorityClassName
  - kind: RayService
    path: spec/rayClusterConfig/workerGroupSpecs[]/template/spec/priorityClassName
- kind: RayService
  fieldSpecs:
  - kind: RayService
    path: spec/rayClusterConfig/headGroupSpec/template/metadata/labels/coe.dev\/rayservice
  - kind: RayService
    path: spec/rayClusterConfig/workerGroupSpecs[]/template/metadata/labels/coe.dev\/rayservice
  - kind: PodDisruptionBudget
    path: spec/selector/matchLabels/coe.dev\/rayservice
  - kind: Service
    path: spec/selector/coe.dev\/rayservice
  - kind: Deployment
    path: spec/selector/matchLabels/coe.dev\/budget-controller
  - kind: Deployment
    path: spec/template/metadata/labels/coe.dev\/budget-controller
  - kind: Deployment
    path: spec/template/spec/affinity/podAffinity/requiredDuringSchedulingIgnoredDuringExecution/labelSelector/matchLabels/coe.dev\/rayservice
- kind: PodDisruptionBudget
  fieldSpecs:
  - kind: Role
    path: rules/resourceNames
  - kind: Deployment
    path: spec/template/spec/containers/args
commonLabels:
- kind: RayService
  path: spec/rayClusterConfig/headGroupSpec/template/metadata/labels
  create: true
- kind: RayService
  path: spec/rayClusterConfig/workerGroupSpecs[]/template/metadata/labels
  create: true
templateLabels:
- kind: RayService
  path: spec/rayClusterConfig/headGroupSpec/template/metadata/labels
  create: true
- kind: RayService
  path: spec/rayClusterConfig/workerGroupSpecs[]/template/metadata/labels
  create: true
commonAnnotations:
- kind: RayService
  path: spec/rayClusterConfig/headGroupSpec/template/metadata/annotations
  create: true
- kind: RayService
  path: spec/rayClusterConfig/workerGroupSpecs[]/template/metadata/annotations
  create: true
