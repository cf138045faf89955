# Prometheus alerting rules for coe services and gateways. Validate them with: promtool check rules alerts.yaml
#
# The labels cluster, namespace, job and service identify a service; any of them may be absent. Every target of a
# service returns the same series, so the rules take the maximum over coe's own labels before they add anything up.
groups:
  - name: coe
    rules:
      # It lasts while scrapes fail, or for a day if the targets have gone. Silence it if you remove a service.
      - alert: CoeDown
        expr: |
          max by (cluster, namespace, job, service) (max_over_time(coe_plan_info[1d]))
          unless max by (cluster, namespace, job, service) (coe_plan_info)
          or (
            max by (cluster, namespace, job, service) (up) == 0
            and max by (cluster, namespace, job, service) (ALERTS{alertname="CoeDown"})
          )
          or (
            absent_over_time(coe_plan_info[1d]) and absent_over_time(coe_gateway_alarms[1d])
            and absent(coe_gateway_requests_total)
          )
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No router is responding
          description: "No scrape target of the service returns metrics. Next: coe doctor"
      - alert: CoeRouterLost
        expr: |
          count by (cluster, namespace, job, service) (max by (cluster, namespace, job, service, router) (coe_plan_info))
          < max by (cluster, namespace, job, service) (coe_planned_routers)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} routers are responding, fewer than planned"
          description: "Losing another node may take the service down. Next: coe doctor"
      - alert: CoeReplicasPending
        expr: max by (cluster, namespace, job, service, member, node_type) (coe_overdue_replicas) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} replicas of {{ $labels.member }} are waiting for a node of type {{ $labels.node_type }}"
          description: "/live.json names the label that the node needs, and the likely cause. Next: ray status"
      - alert: CoeReplanningNeeded
        expr: max by (cluster, namespace, job, service) (coe_replanning_needed) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A model is slower than planned, or more queries escalate
          description: "/live.json names the measurement under `replanning`. Next: coe check"
      - alert: CoeQueriesFail
        expr: |
          sum by (cluster, namespace, job, service) (
            max by (cluster, namespace, job, service, router, status) (rate(coe_requests_total{status="failed"}[5m]))
          )
          > 0.01 * sum by (cluster, namespace, job, service) (
            max by (cluster, namespace, job, service, router, status) (rate(coe_requests_total[5m]))
          )
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value | printf "%.3g" }} queries/s are failing, more than 1% of the total'
          description: "/live.json shows the likely cause and the command to run next."
      - alert: CoeAnswersUncertified
        expr: |
          sum by (cluster, namespace, job, service) (
            max by (cluster, namespace, job, service, router, status) (rate(coe_requests_total{status="fallback"}[5m]))
          )
          > 0.01 * sum by (cluster, namespace, job, service) (
            max by (cluster, namespace, job, service, router, status) (rate(coe_requests_total[5m]))
          )
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value | printf "%.3g" }} queries/s get the answer of a tier that had escalated them'
          description: "A later tier is down or late. For 503 instead, remove service.degraded. Next: coe doctor"
      - alert: CoeAnswersDegraded
        expr: |
          sum by (cluster, namespace, job, service) (
            max by (cluster, namespace, job, service, router, status) (rate(coe_requests_total{status=~"degraded|fallback"}[5m]))
          ) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value | printf "%.3g" }} queries/s are answered without one of their models'
          description: "A model is down or late. Next: coe doctor"
      - alert: CoeAnswersLate
        expr: |
          histogram_quantile(0.99, sum by (cluster, namespace, job, service, le) (
            max by (cluster, namespace, job, service, router, le) (rate(coe_request_latency_seconds_bucket[10m]))
          ))
          > max by (cluster, namespace, job, service) (coe_request_latency_promise_seconds)
          and max by (cluster, namespace, job, service) (coe_request_latency_promise_quantile) >= 0.99
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "p99 latency is {{ $value | humanizeDuration }}, above the SLO"
          description: "/live.json shows the likely cause and the command to run next."
      - alert: CoeDrift
        expr: max by (cluster, namespace, job, service) (coe_certificate_drift) == 1
        labels: {severity: warning}
        annotations:
          summary: Queries have drifted from the calibration data, and accuracy may be lower than certified
          description: "Next: add new labeled rows to the data, then run coe check"
      - alert: CoeTrafficShift
        expr: max by (cluster, namespace, job, service) (coe_traffic_shift) == 1
        for: 10m
        labels: {severity: info}
        annotations:
          summary: Queries differ from the certification rows. This proves no loss, but the certificate may not apply
          description: "/live.json says what has shifted. Next: coe report"
      - alert: CoeDearerThanPlanned
        expr: |
          sum by (cluster, namespace, job, service, cost_basis) (
            max by (cluster, namespace, job, service, router, cost_basis) (coe_hourly_cost_usd)
          )
          > 1.2 * max by (cluster, namespace, job, service, cost_basis) (coe_planned_hourly_cost_usd)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value | printf "%.3g" }} USD per hour ({{ $labels.cost_basis }}), more than 20% above plan'
          description: "Next: coe report"
      - alert: CoeLedgerNotWritten
        expr: |
          sum by (cluster, namespace, job, service) (
            max by (cluster, namespace, job, service, router) (increase(coe_ledger_write_errors_total[5m]))
          ) > 0
          or sum by (cluster, namespace, job, service) (
            max by (cluster, namespace, job, service, router, status) (increase(coe_ledger_records_total{status="lost"}[5m]))
          ) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The ledger cannot be written
          description: "Free disk space on the router nodes. Records are buffered in memory, and are lost once the buffer is full."
      # Every other alert of the dashboard. Those about the last hour last that long.
      - alert: CoeDashboardAlert
        expr: max by (cluster, namespace, job, service, kind, subject) (coe_alerts{kind!~"drift|pending_replicas"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "The dashboard has an alert: {{ $labels.kind }} {{ $labels.subject }}"
          description: "/live.json has the details and the next step. Next: coe doctor"
  - name: coe gateway
    rules:
      - alert: CoeGatewayDown
        expr: |
          max by (cluster, namespace, job, service) (max_over_time(coe_gateway_alarms[1d]))
          unless max by (cluster, namespace, job, service) (coe_gateway_alarms)
          or (
            max by (cluster, namespace, job, service) (up) == 0
            and max by (cluster, namespace, job, service) (ALERTS{alertname="CoeGatewayDown"})
          )
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No gateway is responding
          description: "No scrape target of the gateway returns metrics. Next: coe doctor"
      - alert: CoeGatewayNeedsYou
        expr: max by (cluster, namespace, job, service) (coe_gateway_alarms) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A model keeps failing, or coe.yaml was rejected
          description: "The gateway dashboard at / shows the cause and the remedy."
      - alert: CoeGatewayRequestsFail
        expr: |
          sum by (cluster, namespace, job, service) (
            max by (cluster, namespace, job, service, route, client, team) (rate(coe_gateway_failed_requests_total[5m]))
          )
          > 0.01 * sum by (cluster, namespace, job, service) (
            max by (cluster, namespace, job, service, route, client, team, answered_by) (rate(coe_gateway_requests_total[5m]))
          )
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value | printf "%.3g" }} requests/s are failing, more than 1% of the total'
          description: "The expensive model's provider is failing or rejecting requests. See the gateway dashboard at /."
      - alert: CoeGatewayPromiseBroken
        expr: max by (cluster, namespace, job, service, route) (coe_gateway_tasks{status="alarm"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "Cheap replies on {{ $labels.route }} violated the guarantee"
          description: "The expensive model answers these requests again, and the task is back in shadow mode. No action is needed."
