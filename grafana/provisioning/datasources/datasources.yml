# In these files Grafana reads `$name` as an environment variable: a literal `$` is written `$$`.

apiVersion: 1
prune: true

datasources:
  - name: Prometheus
    uid: prometheus
    type: prometheus
    access: proxy
    url: http://prometheus:9090
    isDefault: true
    editable: false
    jsonData:
      httpMethod: POST
      # The scrape interval in prometheus.yml; the dashboards derive their rate windows from it.
      timeInterval: 5s
      prometheusType: Prometheus
      manageAlerts: false
      # Exemplars on latency graphs link to their traces.
      exemplarTraceIdDestinations:
        - name: trace_id
          datasourceUid: jaeger
          urlDisplayLabel: View trace

  - name: Jaeger
    uid: jaeger
    type: jaeger
    access: proxy
    url: http://jaeger:16686
    editable: false
    jsonData:
      nodeGraph:
        enabled: true
      # Links a span to the metrics of its node at that time.
      tracesToMetrics:
        datasourceUid: prometheus
        spanStartTimeShift: -5m
        spanEndTimeShift: 5m
        tags:
          - key: service.instance.id
            value: instance
        queries:
          - name: WAL fsync latency on this node, p99
            query: histogram_quantile(0.99, sum by (le) (rate(bitacora_wal_fsync_duration_seconds_bucket{$$__tags}[1m])))
          - name: Event loop lag on this node, p99
            query: histogram_quantile(0.99, sum by (le) (rate(bitacora_runtime_loop_lag_seconds_bucket{$$__tags}[1m])))

  - name: Alertmanager
    uid: alertmanager
    type: alertmanager
    access: proxy
    url: http://alertmanager:9093
    editable: false
    jsonData:
      implementation: prometheus
      handleGrafanaManagedAlerts: false
