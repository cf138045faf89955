# Written by coe from plan a3bf3282b1d6 (digits): Ray Serve config for serve run and serve deploy
# logistic + conv + recurrent, then large: $1.331 per hour at 60 queries/s.
# Prices: AWS us-east-1 on-demand list (github.com/aws/karpenter-provider-aws@1d92708, zz_generated.pricing_aws.go) (2026-07-20)
# Plan: a3bf3282b1d66af5de43a98d41407b8fda2ce30ce47dd41aa08a676c17c8b873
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
          losses: 5
          gains: 1
          upper_bound: 0.015414208184992405
          method: Learn-then-Test in a fixed order, exact paired (Berger-Boos)
          split: certification
          data_fingerprint: 947fbf12f8294ed120e03fdd02965c1a83d7a0a96d69864a118acdeeae9a0685
          cascade_fingerprint: 564f66b787a56a436f5f5d7c1fdfe0469aaa8ca577cc6d455281d3783c5be10f
          looks:
            kind: looks
            version: 1
            questions: [afdd6f4f8b1a84b8]
          precisions:
            conv: float16
            large: float16
            recurrent: float16
        compared:
          reference: large
          accuracy: 0.9859375
          reference_accuracy: 0.9921875
          answered_early: 0.8546875
          cost_per_1k: 1.0117390696564258e-05
          reference_cost_per_1k: 4.222626364503446e-05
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
      - slope: 2.378079222926136
        shifts: [0.47205591399435975, 0.5018635082117282, 0.1387686531696829, -0.28085580548978745, -0.4316102813156386,
          0.49056494866975653, -0.3109029590270899, -0.05058558864990334, -0.6878014100423253, 0.15850302047922044]
      - slope: 2.1698313671971956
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
          sha256: 2320945d5d22366220b6acbc3afb9e18e632349d26885488372b72dddda07f25
        - name: conv
          runner: torch
          model: models:conv
          weights: conv.safetensors
          options: {}
          description: ''
          sha256: 1c9caa8d33f61a4b57a3d174ca344748425518d99f2f6d25da679e3340c0317f
          gpu_precision: float16
        - name: recurrent
          runner: torch
          model: models:recurrent
          weights: recurrent.safetensors
          options: {}
          description: ''
          sha256: 988e623dbab60745bb9a3a55e4ef51fc051929610ca9ff10730049bc89d38539
          gpu_precision: float16
        - name: large
          runner: torch
          model: models:large
          weights: large.safetensors
          options: {}
          description: ''
          sha256: ef09e7054577ca2835b27624edb6f46b06aab01178169ce37feac23b90b43ce1
          gpu_precision: float16
      placements:
      - member: logistic
        node_type: g6.xlarge
        replicas: 1
        share: 1.0
        batch_size: 64
        traffic: 1.0
        expected_batch: 1.3
        expected_busy_s: 0.00011593406593406595
        full_batch_s: 0.00030000000000000003
        utilisation: 0.00028125000000000003
        on_vcpus: true
        price_factor: 0.08333333333333333
        memory_gib: 0.30001098308712243
      - member: conv
        node_type: g4dn.xlarge
        replicas: 1
        share: 1.0
        batch_size: 64
        traffic: 1.0
        expected_batch: 1.3
        expected_busy_s: 0.0030925641025641025
        full_batch_s: 0.00409
        utilisation: 0.003834375
        shared:
        - member: conv
          busy_share: 0.4989920286164378
        - member: recurrent
          busy_share: 0.5010079713835621
        memory_gib: 1.5
      - member: large
        node_type: g6.xlarge
        replicas: 1
        share: 1.0
        batch_size: 64
        traffic: 1.0
        expected_batch: 1.04359375
        expected_busy_s: 0.0019590857878948515
        full_batch_s: 0.0039076491462964455
        utilisation: 0.0005323408749105021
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
            threshold: 0.6192643195390701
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
            losses: 6
            gains: 1
            upper_bound: 0.01754902892063508
            method: Learn-then-Test in a fixed order, exact paired (Berger-Boos)
            split: certification
            data_fingerprint: bd2672b4bc90a940b902ffcd2d3d851976dd8ef1bf095c9b80c117d751b6f07f
            cascade_fingerprint: 2b2ea31eee41da36f513d0f56bd23aae9ad4c74880ec9cb0e2bd8006b4be6624
            looks:
              kind: looks
              version: 1
              questions: [afdd6f4f8b1a84b8]
            precisions:
              conv: float16
              large: float16
              recurrent: float16
          chosen_on: []
        escalated: 0.1484375
        bottleneck: large
        utilization: 0.0005437890657687924
        fits: true
      - without: [conv, recurrent]
        cascade:
          kind: cascade
          version: 1
          tiers:
          - members: [logistic]
            rule: score
            threshold: 0.7711224853992462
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
            losses: 8
            gains: 0
            upper_bound: 0.023541259765624996
            method: Learn-then-Test in a fixed order, exact paired (Berger-Boos)
            split: certification
            data_fingerprint: 7a65933381dd14b069c5c03225582fdf1846a18f240fccf57b816017f25b5beb
            cascade_fingerprint: 3e8adff11009ea583617e9ab191ffbccc4babd37675244e28be38cedea8ccc46
            looks:
              kind: looks
              version: 1
              questions: [afdd6f4f8b1a84b8]
            precisions:
              large: float16
          chosen_on: []
        escalated: 0.228125
        bottleneck: large
        utilization: 0.0008357179326551967
        fits: true
      router:
        node_type: g4dn.xlarge
        replicas: 1
        utilisation: 0.026132447280223896
        proxy_cores: 0.0048000000000000004
        capacity_per_s: 8871.360952034593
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
      latency_bound_s: 0.06398589487777867
      tier_latency_s: [0.03254, 0.03144589487777867]
      cost:
        usd_per_hour_usage: 0.10837780009133426
        usd_per_hour_allocation: 1.3308
        usd_per_1k_usage: 0.0005017490744969179
        usd_per_1k_allocation: 0.00616111111111111
        usd_per_1k_correct_usage: 0.0005089055589192194
        usd_per_1k_correct_allocation: 0.006248987497798907
      usage_lines:
      - name: 'tier 1: logistic on g6.xlarge'
        quantity: 0.006956043956043957
        unit: busy device-h
        unit_price_usd: 0.06706666666666666
        usd: 0.00046651868131868134
      - name: 'tier 1: conv on g4dn.xlarge'
        quantity: 0.0925898901098901
        unit: busy device-h
        unit_price_usd: 0.526
        usd: 0.0487022821978022
      - name: 'tier 1: recurrent on g4dn.xlarge'
        quantity: 0.09296395604395605
        unit: busy device-h
        unit_price_usd: 0.526
        usd: 0.048899040879120885
      - name: 'tier 2: large on g6.xlarge'
        quantity: 0.017080779213208237
        unit: busy device-h
        unit_price_usd: 0.6035999999999999
        usd: 0.01030995833309249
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
          per hour (usage cost $0.050) plus $0.021 for disks and addresses.'
      baseline:
        member: large
        node_type: g4dn.xlarge
        nodes: 1
        accuracy: 0.9921875
        cost:
          usd_per_hour_usage: 0.05141852307692309
          usd_per_hour_allocation: 0.526
          usd_per_1k_usage: 0.00023804871794871798
          usd_per_1k_allocation: 0.002435185185185185
          usd_per_1k_correct_usage: 0.0002399231173026449
          usd_per_1k_correct_allocation: 0.002454359871682706
        note: large alone in float32 costs $0.526 per hour (usage cost $0.051). By allocation cost, the cascade
          costs 153.0% MORE; by usage cost, it costs 110.8% MORE. With disks and addresses, it costs 150.9% MORE.
        engine: float32
      cheapest_single:
        member: large
        node_type: g4dn.xlarge
        nodes: 1
        accuracy: 0.9921875
        cost:
          usd_per_hour_usage: 0.05016527005678224
          usd_per_hour_allocation: 0.526
          usd_per_1k_usage: 0.0002322466206332511
          usd_per_1k_allocation: 0.002435185185185185
          usd_per_1k_correct_usage: 0.0002340753341815444
          usd_per_1k_correct_allocation: 0.002454359871682706
        note: large alone costs $0.526 per hour (usage cost $0.050). By allocation cost, the cascade costs 153.0%
          MORE; by usage cost, it costs 116.0% MORE. With disks and addresses, it costs 150.9% MORE.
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
        usd_per_1k: 2.1598087098087104e-06
        is_single: true
        is_chosen: false
      - name: conv
        accuracy: 0.9272727272727272
        usd_per_1k: 0.0002254735286935287
        is_single: true
        is_chosen: false
      - name: recurrent
        accuracy: 0.9246753246753247
        usd_per_1k: 0.0002263844485144485
        is_single: true
        is_chosen: false
      - name: large
        accuracy: 0.9844155844155844
        usd_per_1k: 0.00023804871794871798
        is_single: true
        is_chosen: false
      - name: logistic + conv + recurrent, then large
        accuracy: 0.9818181818181818
        usd_per_1k: 0.0005017490744969179
        is_single: false
        is_chosen: true
      profile_origins:
        logistic@g6.xlarge: estimated within a factor of 1.5, timed on one core of coe.yaml's machine; one CPU-g6.xlarge
          counts as 0.667 such cores
        conv+recurrent@g4dn.xlarge: estimated within a factor of 3, timed on one core of coe.yaml's machine; one
          T4 counts as 50 such cores and 2 ms per call; summed over 2 models, with each preprocessing step once
        large@g6.xlarge: estimated within a factor of 3, timed on one core of coe.yaml's machine; one L4 counts
          as 115 such cores and 2 ms per call
      batch_curves:
      - deployment: logistic@g6.xlarge
        batch_sizes: [1.0, 64.0]
        busy_s: [0.00015, 0.0003]
        max_busy_s: []
        is_baseline: false
      - deployment: conv+recurrent@g4dn.xlarge
        batch_sizes: [1.0, 64.0]
        busy_s: [0.00402, 0.00409]
        max_busy_s: []
        is_baseline: false
      - deployment: large@g6.xlarge
        batch_sizes: [1.0, 4.0, 64.0]
        busy_s: [0.002043, 0.002121, 0.003908]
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
          below: 0.674
          share: 0.04375
          low: 0.0225
          high: 0.0752
        - kind: confidence
          classes: [0, 0]
          below: 0.844
          share: 0.21406
          low: 0.15717
          high: 0.27047
        - kind: confidence
          classes: [0, 0]
          below: 0.933
          share: 0.42812
          low: 0.35932
          high: 0.50663
        - kind: confidence
          classes: [0, 0]
          below: 0.967
          share: 0.6375
          low: 0.55975
          high: 0.71559
      simulated: 'in simulation, the plan meets its latency SLO of 0.7 s: 0.0214 s, with one deployment busy for
        21% of the time'
      inputs:
        models: ca4da3123c3ec8aca3392e5e6cef27bcfd46ead81338fc7745b52b3460568ce1
        cascades: 9a459f64b415b8b5461709ca5d048e05992ef9f59d859f1a48feda5e722701c4
        profiles.yaml: 6c8e9aa915584257cfeb98d64c4d89adf2948c19f1f5068f92897a0332338ae1
        predictions.npz: 47ee189f8633619f18e06548f09d6cae84dd11dedd319ac6e236a395e5c523da
        prices: 7d900d0ee47e1cfffb58ab9817678f2e58424c1f897e99684f8219cc69a7b050
        promise: e1a73e91de25564fadbdb17813ffb7c402bcfaee227991a669489c363cf906b7
        half-profiles.yaml: 6c8e9aa915584257cfeb98d64c4d89adf2948c19f1f5068f92897a0332338ae1
        timings of the baseline: 1a1566e1915a93b67f250b585dc6b02d7573f274eaf3871c53127c16c5b7836d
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
