# Makes Prometheus Operator scrape a service that was deployed from rayservice.yaml. Replace "shop" with its name, and run:
#   kubectl create secret generic shop-metrics --from-literal=token=...    # an operator token of the service
#   kubectl apply -f service-monitor.yaml
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: shop
spec:
  selector:
    matchLabels: {ray.io/serve: shop-serve}
  endpoints:
    - port: serve
      interval: 15s
      authorization:
        credentials: {name: shop-metrics, key: token}
