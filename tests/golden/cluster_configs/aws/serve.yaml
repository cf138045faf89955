# Written by coe from plan 88025effd28d (example): Ray Serve config for serve run and serve deploy
# middle + other + small, then large: $2.740 per hour at 100 queries/s.
# Prices: AWS us-east-1 on-demand list (github.com/aws/karpenter-provider-aws@1d92708, zz_generated.pricing_aws.go) (2026-07-20)
# Plan: 88025effd28d3c22d11c309885f9646b164d7ed64423bce49443a612b57f6959
# Run it with: serve run serve.yaml
# This stops all applications deployed from another config file, including other users'. `coe up` does not.
# The cluster needs these nodes, identified by their GPUs and CPUs or by the label coe.dev/node-type=<node type>:
#   1 x m7i.xlarge
#   1 x g4dn.xlarge
#   2 x g5.xlarge
# To reach the planned throughput, set these environment variables on every node before Ray starts:
#   RAY_SERVE_THROUGHPUT_OPTIMIZED=1
#   RAY_SERVE_ENABLE_HA_PROXY=1
#   RAY_SERVE_REPLICA_GRPC_MAX_MESSAGE_LENGTH=536870912
#   RAY_SERVE_USE_PACK_SCHEDULING_STRATEGY=1
#   RAY_SERVE_HAPROXY_RETRY_ON='conn-failure empty-response'
#   RAY_SERVE_HAPROXY_TIMEOUT_CLIENT_S=30
proxy_location: HeadOnly
http_options:
  host: 127.0.0.1
  port: 8000
  request_timeout_s: 1200.0
applications:
- name: coe
  route_prefix: /
  import_path: coe.serve:planned
  logging_config:
    enable_access_log: false
    log_level: WARNING
  deployments:
  - name: router
  args:
    plan:
      kind: plan
      version: 1
      name: example
      cascade:
        kind: cascade
        version: 1
        tiers:
        - members: [middle, other, small]
          rule: score
          threshold: 0.8
          carry: 0
          dispatch: parallel
        - members: [large]
          rule: vote
          carry: 0
          dispatch: parallel
        temperatures: {}
        chosen_on: []
      workload:
        kind: workload
        version: 1
        rate_per_s: 100.0
        latency_s: 0.5
        latency_quantile: 0.99
        reference: large
        max_accuracy_loss: 0.05
        delta: 0.05
        target_utilisation: 0.6
        batch_wait_s: 0.005
        min_replicas: 1
        router_replicas: 1
        on_demand_floor: 1.0
        survive_node_loss: false
        tokens: []
      stats:
        items: 200
        accuracy: 0.95
        accuracy_low: 0.91
        accuracy_high: 0.975
        reach: [1.0, 0.25]
        accepted: [0.75, 0.25]
        accuracy_accepted: [0.96, 0.92]
        calls:
          middle: 1.0
          other: 1.0
          small: 1.0
          large: 0.25
      pool:
        kind: pool
        version: 1
        name: pool
        classes: [class-0, class-1, class-2, class-3, class-4]
        input_shape: [1]
        input_dtype: float32
        members:
        - name: middle
          runner: table
          model: ''
          options: {}
          description: ''
        - name: other
          runner: table
          model: ''
          options: {}
          description: ''
        - name: small
          runner: table
          model: ''
          options: {}
          description: ''
        - name: large
          runner: table
          model: ''
          options: {}
          description: ''
      placements:
      - member: middle
        node_type: g4dn.xlarge
        replicas: 1
        share: 0.25
        batch_size: 8
        traffic: 1.0
        expected_batch: 2.0
        expected_busy_s: 0.002
        utilisation: 0.5
      - member: other
        node_type: g4dn.xlarge
        replicas: 1
        share: 0.25
        batch_size: 8
        traffic: 1.0
        expected_batch: 2.0
        expected_busy_s: 0.002
        utilisation: 0.5
      - member: small
        node_type: g4dn.xlarge
        replicas: 1
        share: 0.25
        batch_size: 8
        traffic: 1.0
        expected_batch: 2.0
        expected_busy_s: 0.002
        utilisation: 0.5
      - member: large
        node_type: g5.xlarge
        replicas: 2
        share: 1.0
        batch_size: 8
        traffic: 1.0
        expected_batch: 2.0
        expected_busy_s: 0.002
        utilisation: 0.5
      router:
        node_type: m7i.xlarge
        replicas: 1
      nodes:
      - node_type: m7i.xlarge
        count: 1
        usd_per_hour: 0.2016
        market: on_demand
        source: AWS us-east-1 on-demand list (github.com/aws/karpenter-provider-aws@1d92708, zz_generated.pricing_aws.go)
        date: '2026-07-20'
      - node_type: g4dn.xlarge
        count: 1
        usd_per_hour: 0.526
        market: on_demand
        source: AWS us-east-1 on-demand list (github.com/aws/karpenter-provider-aws@1d92708, zz_generated.pricing_aws.go)
        date: '2026-07-20'
      - node_type: g5.xlarge
        count: 2
        usd_per_hour: 1.006
        market: on_demand
        source: AWS us-east-1 on-demand list (github.com/aws/karpenter-provider-aws@1d92708, zz_generated.pricing_aws.go)
        date: '2026-07-20'
      offers:
      - node_type: m7i.xlarge
        accelerator: CPU-m7i.xlarge
        accelerators_per_node: 0
        accelerator_memory_gib: 0.0
        vcpus: 4.0
        memory_gib: 16.0
        usd_per_hour: 0.2016
        market: on_demand
        region: us-east-1
        site: ''
        provider: aws
        source: AWS us-east-1 on-demand list (github.com/aws/karpenter-provider-aws@1d92708, zz_generated.pricing_aws.go)
        date: '2026-07-20'
      - node_type: g4dn.xlarge
        accelerator: T4
        accelerators_per_node: 1
        accelerator_memory_gib: 15.0
        vcpus: 4.0
        memory_gib: 16.0
        usd_per_hour: 0.526
        market: on_demand
        region: us-east-1
        site: ''
        provider: aws
        source: AWS us-east-1 on-demand list (github.com/aws/karpenter-provider-aws@1d92708, zz_generated.pricing_aws.go)
        date: '2026-07-20'
      - node_type: g5.xlarge
        accelerator: A10G
        accelerators_per_node: 1
        accelerator_memory_gib: 22.35
        vcpus: 4.0
        memory_gib: 16.0
        usd_per_hour: 1.006
        market: on_demand
        region: us-east-1
        site: ''
        provider: aws
        source: AWS us-east-1 on-demand list (github.com/aws/karpenter-provider-aws@1d92708, zz_generated.pricing_aws.go)
        date: '2026-07-20'
      apis: []
      latency_bound_s: 0.25
      tier_latency_s: [0.1, 0.15]
      cost:
        usd_per_hour_usage: 1.3698000000000001
        usd_per_hour_allocation: 2.7396000000000003
        usd_per_1k_usage: 0.0038050000000000007
        usd_per_1k_allocation: 0.007610000000000001
        usd_per_1k_correct_usage: 0.0040052631578947374
        usd_per_1k_correct_allocation: 0.008010526315789475
      usage_lines:
      - name: members
        quantity: 1.0
        unit: h
        unit_price_usd: 1.3698000000000001
        usd: 1.3698000000000001
      allocation_lines:
      - name: nodes
        quantity: 1.0
        unit: h
        unit_price_usd: 2.7396000000000003
        usd: 2.7396000000000003
      solver:
        status: proved
        usd_per_hour: 2.7396000000000003
        bound_usd_per_hour: 2.7396000000000003
        candidates: 1
        message: ''
      python_path: ''
      rejected: []
      sensitivities: []
      loads: []
      profile_origins: {}
      inputs: {}
    ledger_dir: /home/ray/ledger
    access:
      kind: access
      version: 1
      tokens: /home/ray/deploy/tokens.yaml
      anyone: false
      max_body_bytes: 67108864
      max_items: 1000
      burst: 20
      access_log: false
      endpoints: []
      headers: []
