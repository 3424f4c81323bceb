# A cluster on one machine, for tests with kind, minikube or k3d.
image:
  repository: bitacora
  tag: dev
# Nothing needs TLS or a token: whoever reaches a pod has full access.
existingSecret: ""
options:
  BITACORA_INSECURE: all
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
