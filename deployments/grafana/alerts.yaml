# Prometheus alerting rules for coe services and gateways. Validate them with: promtool check rules alerts.yaml
groups:
  - name: coe
    rules:
      - alert: CoeDown
        expr: absent(coe_plan_info)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No router is responding
          description: "No scrape target returns metrics. Next: coe doctor"
      - alert: CoeRouterLost
        expr: count by (job) (count by (job, router) (coe_plan_info)) < max by (job) (coe_planned_routers)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} routers are responding, fewer than planned"
          description: "Losing another node may take the service down. Next: coe doctor"
      - alert: CoeReplicasPending
        expr: max by (job, member, node_type) (coe_overdue_replicas) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} replicas of {{ $labels.member }} are waiting for a node of type {{ $labels.node_type }}"
          description: "/live.json names the label that the node needs, and the likely cause. Next: ray status"
      - alert: CoeQueriesFail
        expr: |
          sum by (job) (max without (instance) (rate(coe_requests_total{status="failed"}[5m])))
          > 0.01 * sum by (job) (max without (instance) (rate(coe_requests_total[5m])))
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value | printf "%.3g" }} queries/s are failing, more than 1% of the total'
          description: "/live.json shows the likely cause and the command to run next."
      - alert: CoeAnswersUncertified
        expr: |
          sum by (job) (max without (instance) (rate(coe_requests_total{status="fallback"}[5m])))
          > 0.01 * sum by (job) (max without (instance) (rate(coe_requests_total[5m])))
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value | printf "%.3g" }} queries/s get the answer of a tier that had escalated them'
          description: "A later tier is down or late. For 503 instead, set service.degraded to reject. Next: coe doctor"
      - alert: CoeAnswersDegraded
        expr: |
          sum by (job) (max without (instance) (rate(coe_requests_total{status=~"degraded|fallback"}[5m]))) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value | printf "%.3g" }} queries/s are answered without one of their models'
          description: "A model is down or late. Next: coe doctor"
      - alert: CoeAnswersLate
        expr: |
          histogram_quantile(0.99, sum by (job, le) (max without (instance) (rate(coe_request_latency_seconds_bucket[10m]))))
          > max by (job) (coe_request_latency_promise_seconds)
          and max by (job) (coe_request_latency_promise_quantile) >= 0.99
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "p99 latency is {{ $value | humanizeDuration }}, above the SLO"
          description: "/live.json shows the likely cause and the command to run next."
      - alert: CoeDrift
        expr: max by (job) (coe_certificate_drift) == 1
        labels: {severity: warning}
        annotations:
          summary: Queries have drifted from the calibration data, and accuracy may be lower than certified
          description: "Next: add new labeled rows to the data, then run coe check"
      - alert: CoeDearerThanPlanned
        expr: |
          sum by (job, cost_basis) (max without (instance) (coe_hourly_cost_usd))
          > 1.2 * max by (job, cost_basis) (coe_planned_hourly_cost_usd)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value | printf "%.3g" }} USD per hour ({{ $labels.cost_basis }}), more than 20% above plan'
          description: "Next: coe report"
      - alert: CoeLedgerNotWritten
        expr: |
          sum by (job) (max without (instance) (increase(coe_ledger_write_errors_total[5m]))) > 0
          or sum by (job) (max without (instance) (increase(coe_ledger_records_total{status="lost"}[5m]))) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The ledger cannot be written
          description: "Free disk space on the router nodes. Records are buffered in memory, and are lost once the buffer is full."
      # Every other alert of the dashboard. Those about the last hour last that long.
      - alert: CoeDashboardAlert
        expr: max by (job, kind, subject) (coe_alerts{kind!~"drift|pending_replicas"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "The dashboard has an alert: {{ $labels.kind }} {{ $labels.subject }}"
          description: "/live.json has the details and the next step. Next: coe doctor"
  - name: coe gateway
    rules:
      - alert: CoeGatewayNeedsYou
        expr: max by (job) (coe_gateway_alarms) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A model keeps failing, or coe.yaml was rejected
          description: "The gateway dashboard at / shows the cause and the remedy."
      - alert: CoeGatewayRequestsFail
        expr: |
          sum by (job) (max without (instance) (rate(coe_gateway_failed_requests_total[5m])))
          > 0.01 * sum by (job) (max without (instance) (rate(coe_gateway_requests_total[5m])))
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value | printf "%.3g" }} requests/s are failing, more than 1% of the total'
          description: "The expensive model's provider is failing or rejecting requests. See the gateway dashboard at /."
      - alert: CoeGatewayPromiseBroken
        expr: max by (job, route) (coe_gateway_tasks{status="alarm"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "Cheap replies on {{ $labels.route }} violated the guarantee"
          description: "The expensive model answers these requests again, and the task is back in shadow mode. No action is needed."
