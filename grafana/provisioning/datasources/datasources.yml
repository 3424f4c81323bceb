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
      # Exemplars on latency graphs link to Jaeger's own UI, because viewers cannot use Explore.
      exemplarTraceIdDestinations:
        - name: trace_id
          url: ${JAEGER_URL}/trace/$${__value.raw}
          urlDisplayLabel: View trace

  - name: Alertmanager
    uid: alertmanager
    type: alertmanager
    access: proxy
    url: http://alertmanager:9093
    editable: false
    jsonData:
      implementation: prometheus
      handleGrafanaManagedAlerts: false
