# What KubeRay says of the spec of a RayService, as JSON Schema: its own types, all their fields, nothing else allowed.
#
# Recorded from github.com/ray-project/kuberay (Apache-2.0) at 02a80a6f2abf691f2f4e89e4b7c47672bc259b5c, which follows release 1.6:
# helm-chart/kuberay-operator/crds/ray.io_rayservices.yaml, version v1, and the Go types that it is generated from
# (ray-operator/apis/ray/v1/rayservice_types.go, raycluster_types.go). Names, types, bounds, enumerations and required fields are theirs. Ours:
#   - `additionalProperties: false`: the API server drops what it does not know, and kubectl refuses it;
#   - `rayClusterConfig`, `rayStartParams` and `redisAddress` are required, as in some of the releases since 1.5;
#   - the types of Kubernetes are references into pod-template.schema.yaml; those that we never write (Service, Gateway, NetworkPolicy, Ingress)
#     are objects of which nothing is checked.
# A newer KubeRay: compare its file with this one, field by field, and change the commit above.
$schema: https://json-schema.org/draft/2020-12/schema
$id: coe:kuberay
type: object
required: [apiVersion, kind, metadata, spec]
additionalProperties: false
properties:
  apiVersion: {const: ray.io/v1}
  kind: {const: RayService}
  metadata: {$ref: "coe:pod-template#/$defs/ObjectMeta"}
  spec: {$ref: "#/$defs/RayServiceSpec"}
$defs:
  int32: {type: integer, minimum: -2147483648, maximum: 2147483647}
  Strings:
    type: object
    additionalProperties: {type: string}
  Unchecked: {type: object}
  RayServiceSpec:
    type: object
    required: [rayClusterConfig]
    additionalProperties: false
    properties:
      serveConfigV2: {type: string}
      rayClusterConfig: {$ref: "#/$defs/RayClusterSpec"}
      serveService: {$ref: "#/$defs/Unchecked"}
      upgradeStrategy: {$ref: "#/$defs/RayServiceUpgradeStrategy"}
      excludeHeadPodFromServeSvc: {type: boolean}
      rayClusterDeletionDelaySeconds: {type: integer, minimum: 0, maximum: 2147483647}
      serviceUnhealthySecondThreshold: {$ref: "#/$defs/int32"}
      deploymentUnhealthySecondThreshold: {$ref: "#/$defs/int32"}
      managedBy: {enum: [ray.io/kuberay-operator, kueue.x-k8s.io/multikueue]}
  RayServiceUpgradeStrategy:
    type: object
    additionalProperties: false
    properties:
      type: {type: string}
      clusterUpgradeOptions:
        type: object
        required: [gatewayClassName, intervalSeconds, stepSizePercent]
        additionalProperties: false
        properties:
          gatewayClassName: {type: string}
          intervalSeconds: {$ref: "#/$defs/int32"}
          maxSurgePercent: {$ref: "#/$defs/int32"}
          stepSizePercent: {$ref: "#/$defs/int32"}
  RayClusterSpec:
    type: object
    required: [headGroupSpec]
    additionalProperties: false
    properties:
      authOptions:
        type: object
        additionalProperties: false
        properties:
          enableK8sTokenAuth: {type: boolean}
          mode: {enum: [disabled, token]}
          secretName: {type: string}
      autoscalerOptions: {$ref: "#/$defs/AutoscalerOptions"}
      enableInTreeAutoscaling: {type: boolean}
      gcsFaultToleranceOptions:
        type: object
        required: [redisAddress]
        additionalProperties: false
        properties:
          activePassiveHeadOptions: {$ref: "#/$defs/Unchecked"}
          backend: {enum: [redis]}
          externalStorageNamespace: {type: string}
          redisAddress: {type: string}
          redisPassword: {$ref: "#/$defs/RedisCredential"}
          redisUsername: {$ref: "#/$defs/RedisCredential"}
      headGroupSpec: {$ref: "#/$defs/HeadGroupSpec"}
      headServiceAnnotations: {$ref: "#/$defs/Strings"}
      historyServerOptions: {$ref: "#/$defs/Unchecked"}
      managedBy: {enum: [ray.io/kuberay-operator, kueue.x-k8s.io/multikueue]}
      networkPolicy: {$ref: "#/$defs/Unchecked"}
      rayVersion: {type: string}
      suspend: {type: boolean}
      tlsOptions:
        type: object
        additionalProperties: false
        properties:
          enabled: {type: boolean}
      upgradeStrategy:
        type: object
        additionalProperties: false
        properties:
          type: {enum: [Recreate, None]}
      workerGroupSpecs:
        type: array
        items: {$ref: "#/$defs/WorkerGroupSpec"}
  RedisCredential:
    type: object
    additionalProperties: false
    properties:
      value: {type: string}
      valueFrom: {$ref: "coe:pod-template#/$defs/EnvVarSource"}
  AutoscalerOptions:
    type: object
    additionalProperties: false
    properties:
      args: {type: array, items: {type: string}}
      command: {type: array, items: {type: string}}
      env: {type: array, items: {$ref: "coe:pod-template#/$defs/EnvVar"}}
      envFrom: {type: array, items: {$ref: "coe:pod-template#/$defs/EnvFromSource"}}
      idleTimeoutSeconds: {$ref: "#/$defs/int32"}
      image: {type: string}
      imagePullPolicy: {type: string}
      resources: {$ref: "coe:pod-template#/$defs/ResourceRequirements"}
      securityContext: {$ref: "coe:pod-template#/$defs/SecurityContext"}
      upscalingMode: {enum: [Default, Aggressive, Conservative]}
      version: {enum: [v1, v2]}
      volumeMounts: {type: array, items: {$ref: "coe:pod-template#/$defs/VolumeMount"}}
  HeadGroupSpec:
    type: object
    required: [rayStartParams, template]
    additionalProperties: false
    properties:
      enableIngress: {type: boolean}
      headService: {$ref: "#/$defs/Unchecked"}
      ingressOptions: {$ref: "#/$defs/Unchecked"}
      labels: {$ref: "#/$defs/Strings"}
      rayStartParams: {$ref: "#/$defs/Strings"}
      resources: {$ref: "#/$defs/Strings"}
      serviceType: {type: string}
      template: {$ref: "coe:pod-template"}
  WorkerGroupSpec:
    type: object
    required: [groupName, maxReplicas, minReplicas, rayStartParams, template]
    additionalProperties: false
    properties:
      groupName: {type: string}
      idleTimeoutSeconds: {$ref: "#/$defs/int32"}
      labels: {$ref: "#/$defs/Strings"}
      maxReplicas: {$ref: "#/$defs/int32"}
      minReplicas: {$ref: "#/$defs/int32"}
      numOfHosts: {$ref: "#/$defs/int32"}
      priority: {$ref: "#/$defs/int32"}
      rayStartParams: {$ref: "#/$defs/Strings"}
      replicas: {$ref: "#/$defs/int32"}
      resources: {$ref: "#/$defs/Strings"}
      scaleStrategy:
        type: object
        additionalProperties: false
        properties:
          workersToDelete: {type: array, items: {type: string}}
      suspend: {type: boolean}
      template: {$ref: "coe:pod-template"}
