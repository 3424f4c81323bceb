# Like prometheus.yml, for nodes that require TLS and a token. `tests/deploy/test_alert_rules.py` finds other differences.

global:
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
    scheme: https
    tls_config:
      ca_file: /run/secrets/ca.pem
      # The certificate of a node has its advertised names and this one.
      server_name: localhost
    authorization:
      credentials_file: /run/secrets/prometheus.token
    static_configs:
      - targets: ["node1:5000", "node2:5000", "node3:5000"]
        labels:
          cluster: bitacora
    relabel_configs:
      - source_labels: [__address__]
        regex: '([^:]+)(?::\d+)?'
        target_label: instance
    sample_limit: 10000

  - job_name: prometheus
    static_configs:
      - targets: ["localhost:9090"]
