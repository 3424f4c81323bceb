# Where the image of the nodes comes from. docker-compose.yml extends one of these services.
services:
  # Without BITACORA_IMAGE.
  image:
    # From the cache, if the source has not changed. An old image would not match the dashboards.
    # A cached build can still get a new id, so commands for a running stack need `--no-deps`.
    # `provenance: false` is no remedy: older versions of Compose refuse the key, and others ignore
    # it (docker/compose#14111).
    pull_policy: build
    build:
      context: ../..
      args:
        BITACORA_REVISION: "${BITACORA_REVISION:-unknown}"

  # With BITACORA_IMAGE.
  image-from-registry:
    pull_policy: missing
