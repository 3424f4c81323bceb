# Three machines in three zones. Replace three placeholders, or the pods do not start: the image's
# repository, its digest, and the storage class.
image:
  repository: images.example.com/bitacora
  # To use a tag instead, set this to "".
  digest: sha256:0000000000000000000000000000000000000000000000000000000000000000
resources:
  requests:
    cpu: "2"
    memory: 4Gi
  # The limit equals the request, so that the machine has enough memory when the index grows.
  limits:
    memory: 4Gi
persistence:
  # A local or network SSD. Every write waits for a sync, so the disk determines the speed.
  storageClass: fast-ssd
  size: 50Gi
requireDistinct:
  # A volume stays in the zone where its pod first started. If two pods started in one zone, a
  # failure of that zone would stop the cluster from then on.
  zones: true
