# docs/kubernetes.md has the commands. values-dev.yaml and values-prod.yaml are examples.

image:
  # There is no public image. Build it from the Dockerfile and push it to your registry.
  repository: images.example.com/bitacora
  # Empty: the chart's appVersion.
  tag: ""
  # Replaces the tag, so that all pods run the same image, even after a restart in a year.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The name of the StatefulSet and the service. Never change it later: that starts a new cluster.
fullnameOverride: ""

# 3 or 5, or 1 without fault tolerance. Before you reduce it, remove the members as the guide says.
replicaCount: 3
scaleCheck:
  # A hook refuses an upgrade or a rollback that would delete the pod of a voter.
  enabled: true

# A Secret with the keys cluster.secret and ca.pem. You create it, so that no repository and no Helm
# release contains it. Empty, for tests: the nodes need the option BITACORA_INSECURE=all.
existingSecret: bitacora

# Declared tokens (docs/security.md). Each Secret has the output of `bitacora token generate` in
# the key `token`. The name admin is reserved. Removing an entry suspends its token.
#   app: {existingSecret: app-token, read: [app/], write: [app/]}
tokens: {}
# The rights of client certificates, by common name; they need the option BITACORA_CLIENT_CA. Other
# names have the rights of "*", which is then required. Without any entry, all may read and write all keys.
#   patroni: {read: [/service/], write: [/service/]}
#   "*": {}
certificates: {}

# Environment variables of all nodes (docs/reference/options.md). A change replaces the pods one by one.
options:
  BITACORA_LOG_FORMAT: json
  BITACORA_LOG_LEVEL: info
# More variables, as in a container's `env`.
extraEnv: []

# Continuous backups (docs/backups.md).
backup:
  # s3://BUCKET/PATH, gs://BUCKET/PATH, az://CONTAINER/PATH, or a directory in extraVolumeMounts that
  # all pods share. Give each cluster its own. Empty: no backups.
  url: ""
  # How often new entries are uploaded.
  interval: 10s
  # The number of generations. Each usually covers a day.
  kept: 24
  # A Secret whose keys become variables, such as AWS_ACCESS_KEY_ID. With a workload identity, use
  # serviceAccount.annotations instead.
  existingSecret: ""
  # A Secret with the key file in backup.key. It encrypts backups, and a restore needs it, so keep a
  # copy outside Kubernetes. The chart never generates it. Empty: no encryption.
  existingKeySecret: ""

# If all pods start with empty volumes, and one of the two URLs is set, the cluster starts from a backup.
restore:
  # Without it, empty pods wait if backup.url has backups.
  enabled: true
  # A backup, a snapshot of etcd, or a folder. Empty: the only head in backup.url, and an
  # empty cluster if that has no files. Clear it after the restore, or the next restore uses it again.
  url: ""
  # INDEX:CHECK, in quotes. Restores the head that CHECK identifies, up to the entry INDEX. The log of
  # a waiting node and `bitacora backup list` name the values (docs/kubernetes.md).
  to: ""

# Set no CPU limit: a throttled leader looks like a failed one. A node sizes itself by the memory
# limit: the index of keys may take a quarter of it (docs/guarantees.md).
resources:
  requests:
    cpu: 250m
    memory: 512Mi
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
affinity: {}
podAnnotations: {}
podLabels: {}
# For all objects.
commonLabels: {}

podSecurityContext:
  # Disable it on OpenShift, which assigns the user.
  enabled: true
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
containerSecurityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]

startupProbe: {periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 300}
livenessProbe: {periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
readinessProbe: {periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 3}

# The service for clients. Clients outside of Kubernetes also need a network policy that admits them.
service:
  type: ClusterIP
  # Clients of etcd may expect 2379.
  port: 5000
  annotations: {}

serviceAccount:
  # Without it, an account with this name must exist.
  create: true
  # Empty: the name of the StatefulSet.
  name: ""
  annotations: {}

# For the files of BITACORA_TLS_CERT, BITACORA_TLS_KEY and BITACORA_CLIENT_CA.
extraVolumes: []
extraVolumeMounts: []

networkPolicy:
  # Admits only pods with the label bitacora-client: "true".
  enabled: true
  # Where pods may send queries on port 53, as in the `to` of a NetworkPolicy. Empty: to any address.
  #   - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}
  dnsServers: []
  # With backups or a restore from a bucket, nodes may connect to these ports of any address. Port 80
  # is for the metadata service, from which they get a workload identity.
  objectStoragePorts: [443, 80]

# A PodMonitor, alert rules and dashboards. Needs the Prometheus operator and Grafana's sidecar.
monitoring:
  enabled: false
  # Of Prometheus and the trace collector.
  namespace: monitoring
  # Your Prometheus selects its monitors and rules by these labels.
  labels:
    release: kube-prometheus-stack
  # A Secret as for `tokens`. The chart declares it as the token prometheus, which may read metrics.
  existingSecret: bitacora-metrics
  # The PodMonitor's `tlsConfig`, if you set BITACORA_TLS_CERT. Empty: it trusts the cluster's CA.
  tlsConfig: {}
