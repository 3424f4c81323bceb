# A cluster on one machine, for tests with kind, minikube or k3d.
image:
  repository: bitacora
  tag: dev
options:
  # Clients need neither TLS nor a token. Nodes still need the secret.
  BITACORA_INSECURE: clients
resources:
  requests:
    cpu: 50m
    memory: 64Mi
persistence:
  # Volume provisioners for one machine often do not support ReadWriteOncePod.
  accessMode: ReadWriteOnce
  size: 1Gi
requireDistinct:
  machines: false
