# A PodMonitor also scrapes nodes that are not ready, and needs no service.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: bitacora
  labels:
    app.kubernetes.io/component: metrics
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: bitacora
      app.kubernetes.io/component: node
  # A node has about a thousand samples. Ten times as many are a bug, which must not overload
  # Prometheus.
  sampleLimit: 10000
  podMetricsEndpoints:
    - port: http
      path: /metrics
      # Created manually, after the cluster has started: docs/kubernetes.md.
      scheme: https
      tlsConfig:
        ca:
          secret:
            name: bitacora-metrics
            key: ca.pem
      authorization:
        credentials:
          name: bitacora-metrics
          key: token
      # The rules assume 5 to 15 s. Set the same interval in Grafana's data source
      # (timeInterval).
      interval: 10s
      scrapeTimeout: 5s
      # The labels that rules and dashboards use: docs/observability.md.
      relabelings:
        - targetLabel: job
          replacement: bitacora
        - targetLabel: instance
          sourceLabels: [__meta_kubernetes_pod_name]
        - targetLabel: cluster
          sourceLabels: [__meta_kubernetes_namespace]
