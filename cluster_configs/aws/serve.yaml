# Written by coe from plan 1b04c2161969 (digits): Ray Serve config for serve run and serve deploy
# logistic + conv + recurrent, then large: $1.331 per hour at 60 queries/s.
# Prices: AWS us-east-1 on-demand list (github.com/aws/karpenter-provider-aws@1d92708, zz_generated.pricing_aws.go) (2026-07-20)
# Plan: 1b04c2161969174de68ef82c6a8cc63d74be88d77adc18f667d77484412c9bb6
# Run it with: serve run serve.yaml
# This stops all applications deployed from another config file, including other users'. `coe up` does not.
# The cluster needs these nodes, identified by their GPUs and CPUs or by the label coe.dev/node-type=<node type>:
#   1 x g4dn.xlarge
#   1 x g6.xlarge
# To reach the planned throughput, set these environment variables on every node before Ray starts:
#   RAY_SERVE_THROUGHPUT_OPTIMIZED=1
#   RAY_SERVE_ENABLE_HA_PROXY=1
#   RAY_SERVE_REPLICA_GRPC_MAX_MESSAGE_LENGTH=536870912
#   RAY_SERVE_USE_PACK_SCHEDULING_STRATEGY=1
#   RAY_SERVE_HAPROXY_RETRY_ON='conn-failure empty-response'
#   RAY_SERVE_HAPROXY_TIMEOUT_CLIENT_S=30
# This file works on `ray start`, `ray up` and KubeRay clusters that have coe installed on every node.
# The head node needs this folder at args.folder, at /home/ray/deploy, or in the working directory of `serve run`.
# Routers on other nodes need tokens.yaml at the same path as on the head node.
proxy_location: HeadOnly
http_options:
  host: 127.0.0.1
  port: 8000
  request_timeout_s: 1200.0
applications:
- name: digits
  route_prefix: /
  import_path: coe.serve:planned
  logging_config:
    enable_access_log: false
    log_level: WARNING
  deployments:
  - name: router
  args:
    folder: /path/to/cluster
    plan:
      kind: plan
      version: 1
      name: digits
      cascade:
        kind: cascade
        version: 1
        tiers:
        - members: [logistic, conv, recurrent]
          rule: vote
          quorum: 3
          carry: 0
          dispatch: parallel
        - members: [large]
          rule: vote
          carry: 0
          dispatch: parallel
        temperatures: {}
        certificate:
          claim: excess
          reference: large
          epsilon: 0.025
          delta: 0.05
          level: 0.034999999999999996
          items: 640
          losses: 4
          gains: 2
          upper_bound: 0.015147472235642015
          method: Learn-then-Test in a fixed order, exact paired (Berger-Boos)
          split: certification
          data_fingerprint: dadf4bbc6f60738de4cb6bb496c7d4d74ad8b881027696e9a2304e5bf9ff341c
          cascade_fingerprint: 564f66b787a56a436f5f5d7c1fdfe0469aaa8ca577cc6d455281d3783c5be10f
          looks:
            kind: looks
            version: 1
            questions: [b9d1b58a8732e4d6]
        compared:
          reference: large
          accuracy: 0.9859375
          reference_accuracy: 0.9890625
          answered_early: 0.8546875
          cost_per_1k: 1.0865630937349687e-05
          reference_cost_per_1k: 4.665814814814814e-05
          cost_unit: usd
        chosen_on: []
      workload:
        kind: workload
        version: 1
        rate_per_s: 60.0
        latency_s: 0.7000000000000001
        latency_quantile: 0.99
        reference: large
        max_accuracy_loss: 0.025
        delta: 0.05
        target_utilisation: 0.6
        batch_wait_s: 0.005
        rejects_degraded: true
        waits_for_slow_calls: true
        restarts_hung_replicas: true
        min_replicas: 1
        router_replicas: 1
        on_demand_floor: 1.0
        survive_node_loss: false
        tokens: []
      stats:
        items: 640
        accuracy: 0.9859375
        accuracy_low: 0.9734734426082206
        accuracy_high: 0.9935501027763797
        reach: [1.0, 0.1453125]
        accepted: [0.8546875, 0.1453125]
        accuracy_accepted: [0.9890310786106032, 0.967741935483871]
        calls:
          logistic: 1.0
          conv: 1.0
          recurrent: 1.0
          large: 0.1453125
      scales:
      - slope: 2.37867117208684
        shifts: [0.4722563634257583, 0.4964145910275035, 0.13786927029083076, -0.2775662145046579, -0.427913118722679,
          0.4879073505964221, -0.3084974602997431, -0.052735422377138894, -0.6863495872372358, 0.15861422780093562]
      - slope: 2.1760561100489513
        shifts: []
      pool:
        kind: pool
        version: 1
        name: digits
        classes: ['0', '1', '2', '3', '4', '5', '6', '7', '8', '9']
        input_shape: [64]
        input_dtype: float32
        members:
        - name: logistic
          runner: sklearn
          model: ''
          weights: logistic.skops
          options: {}
          description: ''
          sha256: 943268536bae3dacea069831fb2327220aec13ec82c0dca239cca7edf9a5bef4
        - name: conv
          runner: torch
          model: models:conv
          weights: conv.safetensors
          options: {}
          description: ''
          sha256: f7bcba085457582d0c87ebfb3a91ce425ebd35e34c4844da91b65443fbd925d5
        - name: recurrent
          runner: torch
          model: models:recurrent
          weights: recurrent.safetensors
          options: {}
          description: ''
          sha256: 0b9d54eea4a9fb50df36b4e53ee1aa9e53e38759e47affbeacb9b29d8f7f11b4
        - name: large
          runner: torch
          model: models:large
          weights: large.safetensors
          options: {}
          description: ''
          sha256: ec078a7047652363bb568aa3bfaee793da24e99ad07498425fc7e78183ccaf15
      placements:
      - member: logistic
        node_type: g6.xlarge
        replicas: 1
        share: 1.0
        batch_size: 1
        traffic: 1.0
        expected_batch: 1.0
        expected_busy_s: 0.00015000000000000001
        full_batch_s: 0.00015000000000000001
        utilisation: 0.009000000000000001
        on_vcpus: true
        price_factor: 0.08333333333333333
        memory_gib: 0.30001098215579985
      - member: conv
        node_type: g4dn.xlarge
        replicas: 1
        share: 0.5
        batch_size: 1
        traffic: 1.0
        expected_batch: 1.0
        expected_busy_s: 0.004012
        full_batch_s: 0.004012
        utilisation: 0.24072
        memory_gib: 1.5
      - member: recurrent
        node_type: g4dn.xlarge
        replicas: 1
        share: 0.5
        batch_size: 1
        traffic: 1.0
        expected_batch: 1.0
        expected_busy_s: 0.004028
        full_batch_s: 0.004028
        utilisation: 0.24168
        memory_gib: 1.5
      - member: large
        node_type: g6.xlarge
        replicas: 1
        share: 1.0
        batch_size: 64
        traffic: 1.0
        expected_batch: 1.04359375
        expected_busy_s: 0.0019689616046061
        full_batch_s: 0.00434956916210712
        utilisation: 0.0005925438458143976
        price_factor: 0.75
        memory_gib: 1.5
      outages:
      - without: [logistic]
        cascade:
          kind: cascade
          version: 1
          tiers:
          - members: [conv, recurrent]
            rule: both
            quorum: 2
            threshold: 0.6192848831415176
            carry: 0
            dispatch: parallel
          - members: [large]
            rule: vote
            carry: 0
            dispatch: parallel
          temperatures: {}
          certificate:
            claim: excess
            reference: large
            epsilon: 0.025
            delta: 0.05
            level: 0.034999999999999996
            items: 640
            losses: 5
            gains: 2
            upper_bound: 0.015149089584937691
            method: Learn-then-Test in a fixed order, exact paired (Berger-Boos)
            split: certification
            data_fingerprint: bfe5c0b47876e8031f3cb18dbadc559ba007aeeddadf928397d82d94a546c0b9
            cascade_fingerprint: 9d9927fc5ad18fb8a00258bb0124bd80075b5f56ee589bd21c5361a185f4a360
            looks:
              kind: looks
              version: 1
              questions: [b9d1b58a8732e4d6]
          chosen_on: []
        escalated: 0.1484375
        bottleneck: large
        utilization: 0.0006052867242190082
        fits: true
      - without: [conv]
        cascade:
          kind: cascade
          version: 1
          tiers:
          - members: [logistic, recurrent]
            rule: both
            quorum: 2
            threshold: 0.6394209861755371
            carry: 0
            dispatch: parallel
          - members: [large]
            rule: vote
            carry: 0
            dispatch: parallel
          temperatures: {}
          certificate:
            claim: excess
            reference: large
            epsilon: 0.025
            delta: 0.05
            level: 0.034999999999999996
            items: 640
            losses: 4
            gains: 0
            upper_bound: 0.015148415047179339
            method: Learn-then-Test in a fixed order, exact paired (Berger-Boos)
            split: certification
            data_fingerprint: 5fed8b6873277fcca87da72b957265ebe27daea8b5c130755c4ed5f8b6ef3f01
            cascade_fingerprint: 2d5939b256f41afc6f290ca8c3be00fed701f21ff66a3871b89473d3590ba664
            looks:
              kind: looks
              version: 1
              questions: [b9d1b58a8732e4d6]
          chosen_on: []
        escalated: 0.1484375
        bottleneck: large
        utilization: 0.0006052867242190082
        fits: true
      - without: [recurrent]
        cascade:
          kind: cascade
          version: 1
          tiers:
          - members: [logistic, conv]
            rule: both
            quorum: 2
            threshold: 0.5916051715612411
            carry: 0
            dispatch: parallel
          - members: [large]
            rule: vote
            carry: 0
            dispatch: parallel
          temperatures: {}
          certificate:
            claim: excess
            reference: large
            epsilon: 0.025
            delta: 0.05
            level: 0.034999999999999996
            items: 640
            losses: 4
            gains: 2
            upper_bound: 0.015147472235642015
            method: Learn-then-Test in a fixed order, exact paired (Berger-Boos)
            split: certification
            data_fingerprint: 629b915846c9b8468179988b5b69d619e431e43d24fb9b1c368cc3b0d662aac6
            cascade_fingerprint: 28e1c45bce02da1cc28b55b6087233c48e66959d463af553167c77dd1d983890
            looks:
              kind: looks
              version: 1
              questions: [b9d1b58a8732e4d6]
          chosen_on: []
        escalated: 0.165625
        bottleneck: large
        utilization: 0.0006753725554443671
        fits: true
      router:
        node_type: g4dn.xlarge
        replicas: 1
        utilisation: 0.04367090881868543
        proxy_cores: 0.0048000000000000004
        capacity_per_s: 1399.759016931057
        vcpus: 1.0
      nodes:
      - node_type: g4dn.xlarge
        count: 1
        usd_per_hour: 0.526
        market: on_demand
        source: AWS us-east-1 on-demand list (github.com/aws/karpenter-provider-aws@1d92708, zz_generated.pricing_aws.go)
        date: '2026-07-20'
      - node_type: g6.xlarge
        count: 1
        usd_per_hour: 0.8048
        market: on_demand
        source: AWS us-east-1 on-demand list (github.com/aws/karpenter-provider-aws@1d92708, zz_generated.pricing_aws.go)
        date: '2026-07-20'
      offers:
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
      - node_type: g6.xlarge
        accelerator: L4
        accelerators_per_node: 1
        accelerator_memory_gib: 22.35
        vcpus: 4.0
        memory_gib: 16.0
        usd_per_hour: 0.8048
        market: on_demand
        region: us-east-1
        site: ''
        provider: aws
        source: AWS us-east-1 on-demand list (github.com/aws/karpenter-provider-aws@1d92708, zz_generated.pricing_aws.go)
        date: '2026-07-20'
      apis: []
      latency_bound_s: 0.06626541497264271
      tier_latency_s: [0.032168, 0.034097414972642716]
      cost:
        usd_per_hour_usage: 0.13783673117646025
        usd_per_hour_allocation: 1.3308
        usd_per_1k_usage: 0.0006381330147058345
        usd_per_1k_allocation: 0.00616111111111111
        usd_per_1k_correct_usage: 0.0006472347534258859
        usd_per_1k_correct_allocation: 0.006248987497798907
      usage_lines:
      - name: 'tier 1: logistic on g6.xlarge'
        quantity: 0.009000000000000001
        unit: busy device-h
        unit_price_usd: 0.06706666666666666
        usd: 0.0006036
      - name: 'tier 1: conv on g4dn.xlarge'
        quantity: 0.12036
        unit: busy device-h
        unit_price_usd: 0.526
        usd: 0.06330936
      - name: 'tier 1: recurrent on g4dn.xlarge'
        quantity: 0.12084
        unit: busy device-h
        unit_price_usd: 0.526
        usd: 0.06356184000000001
      - name: 'tier 2: large on g6.xlarge'
        quantity: 0.017166883990159434
        unit: busy device-h
        unit_price_usd: 0.6035999999999999
        usd: 0.010361931176460233
      allocation_lines:
      - name: 'nodes: g4dn.xlarge'
        quantity: 1.0
        unit: node-h
        unit_price_usd: 0.526
        usd: 0.526
      - name: 'nodes: g6.xlarge'
        quantity: 1.0
        unit: node-h
        unit_price_usd: 0.8048
        usd: 0.8048
      solver:
        status: proved
        usd_per_hour: 1.3308
        bound_usd_per_hour: 1.3308
        candidates: 1
        message: 'Only what `placement` allows was considered. A SINGLE MODEL IS CHEAPER at this load: large, $0.526
          per hour (usage cost $0.051) plus $0.021 for disks and addresses.'
      baseline:
        member: large
        node_type: g4dn.xlarge
        nodes: 1
        accuracy: 0.9890625
        cost:
          usd_per_hour_usage: 0.05141852307692309
          usd_per_hour_allocation: 0.526
          usd_per_1k_usage: 0.00023804871794871798
          usd_per_1k_allocation: 0.002435185185185185
          usd_per_1k_correct_usage: 0.00024068116822619198
          usd_per_1k_correct_allocation: 0.0024621145632204087
        note: large alone costs $0.526 per hour (usage cost $0.051). By allocation cost, the cascade costs 153.0%
          MORE; by usage cost, it costs 168.1% MORE. With disks and addresses, it costs 150.9% MORE.
      saving_steps:
      - source: cascade
        change: logistic + conv + recurrent, then large
        models: [logistic, conv, recurrent, large]
        usd_per_hour: 0.526
        variable_usd_per_hour: 0.0
      - source: placement
        change: as in coe.yaml
        models: [logistic, conv, recurrent, large]
        usd_per_hour: 1.3308
        variable_usd_per_hour: 0.0
      python_path: ''
      rejected: []
      sensitivities: []
      loads:
      - rate_per_s: 0.6
        cascade_usd_per_hour: 1.3308
        single_usd_per_hour: 0.526
        is_single_exact: true
      - rate_per_s: 1.875
        cascade_usd_per_hour: 1.3308
        single_usd_per_hour: 0.526
        is_single_exact: true
      - rate_per_s: 6.0
        cascade_usd_per_hour: 1.3308
        single_usd_per_hour: 0.526
        is_single_exact: true
      - rate_per_s: 18.75
        cascade_usd_per_hour: 1.3308
        single_usd_per_hour: 0.526
        is_single_exact: true
      - rate_per_s: 60.0
        cascade_usd_per_hour: 1.3308
        single_usd_per_hour: 0.526
        is_single_exact: true
      - rate_per_s: 192.0
        cascade_usd_per_hour: 1.3308
        single_usd_per_hour: 0.526
      - rate_per_s: 600.0
        cascade_usd_per_hour: 1.3308
        single_usd_per_hour: 0.526
      tried:
      - name: logistic
        accuracy: 0.8935064935064935
        usd_per_1k: 2.213541666666666e-07
        is_single: true
        is_chosen: false
      - name: conv
        accuracy: 0.9272727272727272
        usd_per_1k: 8.632812500000001e-07
        is_single: true
        is_chosen: false
      - name: recurrent
        accuracy: 0.9246753246753247
        usd_per_1k: 1.903645833333333e-06
        is_single: true
        is_chosen: false
      - name: logistic + conv + recurrent, then large
        accuracy: 0.9792207792207792
        usd_per_1k: 1.0865630937349687e-05
        is_single: false
        is_chosen: true
      - name: large
        accuracy: 0.9818181818181818
        usd_per_1k: 4.665814814814814e-05
        is_single: true
        is_chosen: false
      profile_origins:
        logistic@g6.xlarge: estimated within a factor of 1.5, timed on one core of coe.yaml's machine; one CPU-g6.xlarge
          counts as 0.667 such cores
        conv@g4dn.xlarge: estimated within a factor of 3, timed on one core of coe.yaml's machine; one T4 counts
          as 50 such cores and 2 ms per call
        recurrent@g4dn.xlarge: estimated within a factor of 3, timed on one core of coe.yaml's machine; one T4 counts
          as 50 such cores and 2 ms per call
        large@g6.xlarge: estimated within a factor of 3, timed on one core of coe.yaml's machine; one L4 counts
          as 93.6 such cores and 2 ms per call
      batch_curves:
      - deployment: logistic@g6.xlarge
        batch_sizes: [1.0]
        busy_s: [0.00015]
        max_busy_s: []
        is_baseline: false
      - deployment: conv@g4dn.xlarge
        batch_sizes: [1.0]
        busy_s: [0.004012]
        max_busy_s: []
        is_baseline: false
      - deployment: recurrent@g4dn.xlarge
        batch_sizes: [1.0]
        busy_s: [0.004028]
        max_busy_s: []
        is_baseline: false
      - deployment: large@g6.xlarge
        batch_sizes: [1.0, 4.0, 64.0]
        busy_s: [0.002053, 0.00215, 0.00435]
        max_busy_s: []
        is_baseline: false
      answer_profile:
        rows: 640
        confidence_voters: 3
        shares:
        - kind: escalation
          classes: [0, 0]
          below: 0.0
          share: 0.14531
          low: 0.10474
          high: 0.1937
        - kind: class
          classes: [0, 0]
          below: 0.0
          share: 0.08281
          low: 0.05239
          high: 0.12248
        - kind: class
          classes: [1, 1]
          below: 0.0
          share: 0.08125
          low: 0.05114
          high: 0.12065
        - kind: class
          classes: [2, 2]
          below: 0.0
          share: 0.075
          low: 0.04617
          high: 0.11327
        - kind: class
          classes: [3, 3]
          below: 0.0
          share: 0.07812
          low: 0.04865
          high: 0.11696
        - kind: class
          classes: [4, 4]
          below: 0.0
          share: 0.09062
          low: 0.05871
          high: 0.13161
        - kind: class
          classes: [5, 5]
          below: 0.0
          share: 0.09844
          low: 0.0651
          high: 0.14066
        - kind: class
          classes: [6, 6]
          below: 0.0
          share: 0.1125
          low: 0.07678
          high: 0.15678
        - kind: class
          classes: [7, 7]
          below: 0.0
          share: 0.07344
          low: 0.04494
          high: 0.11141
        - kind: class
          classes: [8, 8]
          below: 0.0
          share: 0.075
          low: 0.04617
          high: 0.11327
        - kind: class
          classes: [9, 9]
          below: 0.0
          share: 0.0875
          low: 0.05617
          high: 0.12797
        - kind: confidence
          classes: [0, 0]
          below: 0.673
          share: 0.04375
          low: 0.02139
          high: 0.0752
        - kind: confidence
          classes: [0, 0]
          below: 0.845
          share: 0.21406
          low: 0.15998
          high: 0.27047
        - kind: confidence
          classes: [0, 0]
          below: 0.933
          share: 0.42969
          low: 0.36083
          high: 0.50349
        - kind: confidence
          classes: [0, 0]
          below: 0.967
          share: 0.6375
          low: 0.55975
          high: 0.71559
      simulated: 'in simulation, the plan meets its latency SLO of 0.7 s: 0.0217 s, with one deployment busy for
        27% of the time'
      inputs:
        models: b43c90d5cafae76615fc8f3fde6d4b5311a0ae3152b6449bf31b412e4e4f3068
        cascades: 9ece72eeeca439193af5fd40e87ff9697f19f74e50443b46803b6e3c3b6fe8a1
        profiles.yaml: b1247fd1f84b39d851bf3dff20c83a3b2d981f4d9bbab059e07d047371c1586e
        predictions.npz: edb0bf55c9ae2b226e206e994b0a8d76cdd9a73f189d710686f83e642d194f4e
        prices: 7d900d0ee47e1cfffb58ab9817678f2e58424c1f897e99684f8219cc69a7b050
        promise: e1a73e91de25564fadbdb17813ffb7c402bcfaee227991a669489c363cf906b7
        placement: e849ff4a0b50207c0027f0d79f77342a552f6a13f43690d7cc6450d35c5ca3f9
    ledger_dir: ~/.coe/digits/ledger
    ledger:
      kind: ledger_limits
      version: 1
      max_part_mib: 256
      max_part_hours: 24.0
      compress: false
      max_waiting: 100000
      parquet: s3://example/ledger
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
    audits:
      kind: audits
      version: 1
      share: 0.018
      usd_per_hour: 0.0023
      delta: 0.05
      alarm_above: 0.025
      tighten: false
