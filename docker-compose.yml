# Three nodes and their monitoring: `docker compose up`.
# docs/deploy.md lists the services, and docs/start.md things to try. All ports are
# published on 127.0.0.1 only, because no service requires a password. To change a port or the
# sampling rate, set its variable in the file .env.
# If BITACORA_IMAGE names a published image, Compose pulls it and builds nothing.
# With deploy/compose/secure.yml, the nodes require TLS and tokens from their clients.

x-node: &node
  image: &image "${BITACORA_IMAGE:-bitacora:dev}"
  # The service `secret` builds or pulls the image.
  pull_policy: never
  depends_on:
    secret: { condition: service_completed_successfully }
  restart: unless-stopped
  # A node transfers its leadership and finishes in-flight requests. This takes a few seconds at
  # most.
  stop_grace_period: 30s
  read_only: true
  # For the temporary files of commands, such as a rollback.
  tmpfs: [ "/tmp:size=64m" ]
  cap_drop: [ ALL ]
  security_opt: [ "no-new-privileges:true" ]
  # A node sizes itself by this limit (docs/guarantees.md).
  mem_limit: 512m
  pids_limit: 1024
  logging: &logging
    driver: json-file
    options: { max-size: 10m, max-file: "3" }
  # A ready node has caught up and has a leader with a quorum. A partitioned node becomes
  # unhealthy. Docker does not restart it for that.
  healthcheck:
    test: [ "CMD", "/usr/local/bin/bitacora", "probe", "ready", "--url", "127.0.0.1:5000" ]
    interval: 3s
    timeout: 3s
    retries: 3
    start_period: 60s

x-node-environment: &node-environment
  # These names exist only on the network `peers`. A node that is disconnected from it cannot reach
  # the others in any other way.
  BITACORA_PEERS: node1=http://node1.peers:5000,node2=http://node2.peers:5000,node3=http://node3.peers:5000
  # Nodes authenticate each other with the secret, and encrypt their messages. Clients need no
  # token and no TLS, because the ports are local.
  BITACORA_CLUSTER_SECRET_FILE: /etc/bitacora/cluster.secret
  BITACORA_INSECURE: "${BITACORA_INSECURE:-clients}"
  # The names by which Prometheus and other containers reach the nodes.
  BITACORA_ALLOWED_HOSTS: node1,node2,node3,host.docker.internal
  # Allows fault injection: run `bitacora fault disconnect leader` and watch the dashboards. This is
  # safe here, because the ports are local and the data is for tests. Do not set it on a node with
  # important data: docs/start.md#faults.
  BITACORA_ENABLE_FAULTS: "true"
  BITACORA_BACKUP_DIR: /var/backups/bitacora
  # If all nodes have lost their volumes, the cluster returns from its backups.
  BITACORA_RESTORE_FROM: /var/backups/bitacora
  # Three histories and all backups share one disk. docs/deploy.md has their sum.
  BITACORA_HISTORY_MAX_BYTES: "${BITACORA_HISTORY_MAX_BYTES:-256MiB}"
  BITACORA_BACKUPS_KEPT: "${BITACORA_BACKUPS_KEPT:-2}"
  # Prints each write and its acks; under load, one summary per second.
  BITACORA_LOG_LEVEL: info,bitacora_consensus::transcript=debug
  BITACORA_LOG_FORMAT: text
  OTEL_SERVICE_NAME: bitacora
  OTEL_EXPORTER_OTLP_ENDPOINT: http://jaeger:4318
  OTEL_EXPORTER_OTLP_PROTOCOL: http/protobuf
  OTEL_TRACES_SAMPLER: parentbased_traceidratio
  OTEL_TRACES_SAMPLER_ARG: "${OTEL_TRACES_SAMPLER_ARG:-1.0}"

# Shared settings of the monitoring services.
x-monitoring: &monitoring
  restart: unless-stopped
  read_only: true
  cap_drop: [ ALL ]
  security_opt: [ "no-new-privileges:true" ]
  networks: [ clients ]
  logging: *logging

services:
  # Creates the cluster secret unless it exists, and exits. `down -v` deletes it.
  secret:
    image: *image
    extends:
      file: deploy/compose/image.yml
      service: "image${BITACORA_IMAGE:+-from-registry}"
    command: [ secret, new, --file, /var/lib/bitacora/cluster.secret ]
    read_only: true
    cap_drop: [ ALL ]
    security_opt: [ "no-new-privileges:true" ]
    network_mode: none
    healthcheck: { disable: true }
    logging: *logging
    # A new volume gets the owner of this directory in the image: the user of the nodes.
    volumes: [ "secret:/var/lib/bitacora" ]

  node1:
    <<: *node
    environment:
      <<: *node-environment
      BITACORA_NODE_ID: node1
      # So that commands for the leader's port work after each start.
      BITACORA_PREFERRED_LEADER: "true"
      BITACORA_ADVERTISE_CLIENT: "http://127.0.0.1:${BITACORA_NODE1_PORT:-5000}"
      # For `docker compose exec`: in a container, the published ports do not work.
      BITACORA_URL: 127.0.0.1:5000,node2.peers:5000,node3.peers:5000
      OTEL_RESOURCE_ATTRIBUTES: service.namespace=bitacora,service.instance.id=node1,deployment.environment.name=compose
    ports: [ "127.0.0.1:${BITACORA_NODE1_PORT:-5000}:5000" ]
    volumes: [ "node1:/var/lib/bitacora", "backups:/var/backups/bitacora", "secret:/etc/bitacora:ro" ]
    networks: { clients: {}, peers: { aliases: [ node1.peers ] } }

  node2:
    <<: *node
    environment:
      <<: *node-environment
      BITACORA_NODE_ID: node2
      BITACORA_ADVERTISE_CLIENT: "http://127.0.0.1:${BITACORA_NODE2_PORT:-5001}"
      BITACORA_URL: 127.0.0.1:5000,node1.peers:5000,node3.peers:5000
      OTEL_RESOURCE_ATTRIBUTES: service.namespace=bitacora,service.instance.id=node2,deployment.environment.name=compose
    ports: [ "127.0.0.1:${BITACORA_NODE2_PORT:-5001}:5000" ]
    volumes: [ "node2:/var/lib/bitacora", "backups:/var/backups/bitacora", "secret:/etc/bitacora:ro" ]
    networks: { clients: {}, peers: { aliases: [ node2.peers ] } }

  node3:
    <<: *node
    environment:
      <<: *node-environment
      BITACORA_NODE_ID: node3
      BITACORA_ADVERTISE_CLIENT: "http://127.0.0.1:${BITACORA_NODE3_PORT:-5002}"
      BITACORA_URL: 127.0.0.1:5000,node1.peers:5000,node2.peers:5000
      OTEL_RESOURCE_ATTRIBUTES: service.namespace=bitacora,service.instance.id=node3,deployment.environment.name=compose
    ports: [ "127.0.0.1:${BITACORA_NODE3_PORT:-5002}:5000" ]
    volumes: [ "node3:/var/lib/bitacora", "backups:/var/backups/bitacora", "secret:/etc/bitacora:ro" ]
    networks: { clients: {}, peers: { aliases: [ node3.peers ] } }

  prometheus:
    <<: *monitoring
    image: prom/prometheus:v3.14.0
    command:
      - --config.file=/etc/prometheus/prometheus.yml
      - --storage.tsdb.path=/prometheus
      - --storage.tsdb.retention.time=24h
      # A restart marks no series as stale. By default, the dashboard would show an alert from before
      # the restart for five minutes.
      - --query.lookback-delta=30s
      - --enable-feature=exemplar-storage
      - --log.level=warn
    mem_limit: 384m
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./deploy/prometheus/rules:/etc/prometheus/rules:ro
      - prometheus:/prometheus
    ports: [ "127.0.0.1:${PROMETHEUS_PORT:-9090}:9090" ]
    healthcheck:
      test: [ "CMD", "promtool", "check", "ready", "--url=http://127.0.0.1:9090" ]
      interval: 3s
      timeout: 3s
      retries: 20
    depends_on:
      alertmanager: { condition: service_healthy }

  alertmanager:
    <<: *monitoring
    image: prom/alertmanager:v0.33.1
    command:
      - --config.file=/etc/alertmanager/alertmanager.yml
      - --storage.path=/alertmanager
      - --log.level=warn
      # A single Alertmanager does not need a cluster port.
      - --cluster.listen-address=
    mem_limit: 128m
    volumes:
      - ./deploy/prometheus/alertmanager.yml:/etc/alertmanager/alertmanager.yml:ro
      - alertmanager:/alertmanager
    ports: [ "127.0.0.1:${ALERTMANAGER_PORT:-9093}:9093" ]
    healthcheck:
      test: [ "CMD", "amtool", "alert", "query", "--alertmanager.url=http://127.0.0.1:9093" ]
      interval: 3s
      timeout: 3s
      retries: 20

  # Anonymous users are viewers. Nobody can log in, because there is no user and no
  # password.
  grafana:
    <<: *monitoring
    image: grafana/grafana:13.2.1
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      GF_AUTH_BASIC_ENABLED: "false"
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_SECURITY_DISABLE_INITIAL_ADMIN_CREATION: "true"
      GF_LOG_LEVEL: warn
      # For the links from exemplars to traces.
      JAEGER_URL: "http://127.0.0.1:${JAEGER_PORT:-16686}"
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      GF_ANALYTICS_CHECK_FOR_PLUGIN_UPDATES: "false"
      GF_NEWS_NEWS_FEED_ENABLED: "false"
      # The image contains the data sources as plugins in its read-only root. Grafana would try to
      # update them in the background: it stops the old plugin, fails to replace it, and panels have
      # no data.
      GF_PLUGINS_PREINSTALL_DISABLED: "true"
      GF_PLUGINS_PREINSTALL_AUTO_UPDATE: "false"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /var/lib/grafana/dashboards/overview.json
    mem_limit: 768m
    tmpfs: [ "/tmp:size=64m" ]
    volumes:
      # Not their parent: Grafana logs an error for each directory that it misses there.
      - ./grafana/provisioning/dashboards:/etc/grafana/provisioning/dashboards:ro
      - ./grafana/provisioning/datasources:/etc/grafana/provisioning/datasources:ro
      - ./grafana/dashboards:/var/lib/grafana/dashboards:ro
      - grafana:/var/lib/grafana
    ports: [ "127.0.0.1:${GRAFANA_PORT:-3000}:3000" ]
    healthcheck:
      test: [ "CMD", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1:3000/api/health" ]
      interval: 3s
      timeout: 3s
      retries: 40
    depends_on:
      prometheus: { condition: service_healthy }

  # Keeps the newest traces in memory. Nodes send them to port 4318 over the network `clients`.
  jaeger:
    <<: *monitoring
    image: jaegertracing/jaeger:2.20.0
    # Enough for the dashboards' time range while the service `load` runs.
    command: [ "--set=extensions.jaeger_storage.backends.some_storage.memory.max_traces=15000" ]
    environment:
      # Without a limit, Go lets its heap grow to twice the size of the traces.
      GOMEMLIMIT: 400MiB
    mem_limit: 512m
    tmpfs: [ "/tmp:size=64m" ]
    ports: [ "127.0.0.1:${JAEGER_PORT:-16686}:16686" ]
    healthcheck:
      test: [ "CMD", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1:16686/" ]
      interval: 3s
      timeout: 3s
      retries: 20

  # Prints the URLs when the dashboard has data. The image has a shell and promtool.
  ready:
    <<: *monitoring
    image: prom/prometheus:v3.14.0
    entrypoint: [ /bin/sh, /ready.sh ]
    environment:
      NODE1: "127.0.0.1:${BITACORA_NODE1_PORT:-5000}"
      NODE2: "127.0.0.1:${BITACORA_NODE2_PORT:-5001}"
      NODE3: "127.0.0.1:${BITACORA_NODE3_PORT:-5002}"
      GRAFANA: "127.0.0.1:${GRAFANA_PORT:-3000}"
      PROMETHEUS: "127.0.0.1:${PROMETHEUS_PORT:-9090}"
      JAEGER: "127.0.0.1:${JAEGER_PORT:-16686}"
    mem_limit: 128m
    tmpfs: [ "/tmp:size=1m,mode=1777", "/prometheus:size=1m" ]
    volumes: [ "./deploy/compose/ready.sh:/ready.sh:ro" ]
    healthcheck:
      test: [ "CMD", "test", "-e", "/tmp/ready" ]
      interval: 2s
      retries: 60
    depends_on:
      node1: { condition: service_healthy }
      node2: { condition: service_healthy }
      node3: { condition: service_healthy }
      grafana: { condition: service_healthy }
      jaeger: { condition: service_healthy }

  # The command line, which works with any node stopped: `docker compose run --rm cli status`.
  cli:
    <<: *node
    profiles: [ cli ]
    restart: "no"
    depends_on: {}
    # Without a path, so that the commands that it suggests fit the README's shell function.
    entrypoint: [ bitacora ]
    command: --help
    environment:
      BITACORA_URL: node1.peers:5000,node2.peers:5000,node3.peers:5000
      BITACORA_CLUSTER_SECRET_FILE: /etc/bitacora/cluster.secret
      # Without a value: that of your shell, if it has one.
      BITACORA_TOKEN:
      # `backup verify` needs room for a restore. This is an anonymous volume, which `--rm` deletes.
      TMPDIR: /var/lib/bitacora
    volumes: [ "backups:/var/backups/bitacora:ro", "secret:/etc/bitacora:ro" ]
    networks: [ peers ]
    healthcheck: { disable: true }
    # So that Ctrl-C interrupts a command.
    init: true

  # Steady reads and writes of the keys bench-…: `docker compose up -d --no-deps load`.
  load:
    <<: *node
    profiles: [ load ]
    restart: "no"
    command: bench --op mixed --reads 50 --rate ${LOAD_RATE:-40} --clients 16 --keys 100 --duration 24h
    environment:
      BITACORA_URL: node1.peers:5000,node2.peers:5000,node3.peers:5000
      BITACORA_CLUSTER_SECRET_FILE: /etc/bitacora/cluster.secret
    mem_limit: 128m
    volumes: [ "secret:/etc/bitacora:ro" ]
    networks: [ peers ]
    healthcheck: { disable: true }
    depends_on:
      ready: { condition: service_healthy }

networks:
  # For traffic between nodes only, without access to other networks.
  peers: { internal: true }
  # For published ports, Prometheus, and the traces that nodes send.
  clients: {}

volumes:
  secret: {}
  backups: {}
  node1: {}
  node2: {}
  node3: {}
  prometheus: {}
  alertmanager: {}
  grafana: {}
