# On top of docker-compose.yml: clients need TLS and a token. First create the two files below: see
# docs/deploy.md#tls-and-tokens-for-clients.

x-secure: &secure
  environment: { BITACORA_INSECURE: "" }

services:
  node1: *secure
  node2: *secure
  node3: *secure

  ready:
    environment: { SECURE: "true" }

  prometheus:
    volumes: [ "./deploy/prometheus/secure.yml:/etc/prometheus/prometheus.yml:ro" ]
    secrets: [ ca.pem, prometheus.token ]

secrets:
  ca.pem: { file: "${BITACORA_CA_FILE:-./ca.pem}" }
  # Its token may only read metrics.
  prometheus.token: { file: "${PROMETHEUS_TOKEN_FILE:-./prometheus.token}" }
