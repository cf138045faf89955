# Prometheus configuration for a coe service. Validate it with: promtool check config --syntax-only prometheus.yaml
#
# Each target returns the metrics of all routers. With survive_node_loss, list two targets so that scraping survives the loss of
# a node. The dashboard and the alerting rules deduplicate the series.
rule_files: [alerts.yaml]
scrape_configs:
  - job_name: coe
    scrape_interval: 15s
    authorization: {credentials_file: coe.token}      # a service token; omit this line if the service has no tokens
    static_configs:
      - targets: ["10.0.0.1:8000", "10.0.0.2:8000"]   # on Kubernetes: NAME-serve-svc.NAMESPACE.svc:8000
