# docs/guides/kubernetes.md has the commands. values-dev.yaml and values-prod.yaml are examples.

image:
  # There is no public image. Build it from the Dockerfile and push it to your registry.
  repository: images.example.com/bitacora
  # Empty: the chart's appVersion.
  tag: ""
  # Replaces the tag, so that all pods run the same image, even after a restart in a year.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# At least 3. After you reduce it, run `bitacora cluster remove`.
replicaCount: 3

# A Secret with the keys cluster.secret and ca.pem. You create it, so that no repository and no Helm
# release contains it. Empty, for tests: the nodes need the option BITACORA_INSECURE=all.
existingSecret: bitacora

# Environment variables of all nodes (docs/reference/configuration.md). A change replaces the pods one by one.
options:
  BITACORA_LOG_FORMAT: json
  BITACORA_LOG_LEVEL: info

# Set no CPU limit: a throttled leader looks like a failed one. A node sizes itself by the memory
# limit: the index of keys may take a quarter of it (docs/reference/limits.md).
resources:
  requests:
    cpu: 250m
    memory: 256Mi
    ephemeral-storage: 64Mi
  limits:
    memory: 1Gi
    ephemeral-storage: 256Mi

persistence:
  # Empty: the default class. It needs volumeBindingMode: WaitForFirstConsumer. Otherwise the volume
  # determines the zone.
  storageClass: ""
  # Only one pod can use the volume. ReadWriteOnce allows several pods on one machine.
  accessMode: ReadWriteOncePod
  # Twice the values, plus twice the history, plus 1Gi. The history takes a fifth, at most 4Gi.
  size: 10Gi

# Whether a pod waits until it has a machine, or a zone, of its own. Otherwise that is preferred.
requireDistinct:
  machines: true
  zones: false

nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}

# For the files of BITACORA_TLS_CERT, BITACORA_TLS_KEY and BITACORA_CLIENT_CA.
extraVolumes: []
extraVolumeMounts: []

networkPolicy:
  # Admits only pods with the label bitacora-client: "true".
  enabled: true

# A PodMonitor, alert rules and dashboards. Needs the Prometheus operator and Grafana's sidecar.
monitoring:
  enabled: false
  # Of Prometheus and the trace collector.
  namespace: monitoring
  # Your Prometheus selects its monitors and rules by these labels.
  labels:
    release: kube-prometheus-stack
  # A Secret with the key token, which may read metrics.
  existingSecret: bitacora-metrics
  # The PodMonitor's `tlsConfig`, if you set BITACORA_TLS_CERT. Empty: it trusts the cluster's CA.
  tlsConfig: {}
