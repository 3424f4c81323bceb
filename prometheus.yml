# Prometheus for the three nodes of the compose file; paths are inside its container.
# docs/monitoring.md covers other deployments.

global:
  # Must match timeInterval of the Grafana data source, or rate graphs have gaps.
  scrape_interval: 5s
  scrape_timeout: 4s
  evaluation_interval: 5s

rule_files:
  - /etc/prometheus/rules/*.yml

alerting:
  alertmanagers:
    - static_configs:
        - targets: ["alertmanager:9093"]

scrape_configs:
  - job_name: bitacora
    static_configs:
      - targets: ["node1:5000", "node2:5000", "node3:5000"]
        labels:
          cluster: bitacora
    relabel_configs:
      # The node's name, without its port: `peer` in the metrics has the same names.
      - source_labels: [__address__]
        regex: '([^:]+)(?::\d+)?'
        target_label: instance
    # A node exports fewer than 1,200 samples in a cluster of three. The limit protects Prometheus
    # from a cardinality bug.
    sample_limit: 10000

  - job_name: prometheus
    static_configs:
      - targets: ["localhost:9090"]
