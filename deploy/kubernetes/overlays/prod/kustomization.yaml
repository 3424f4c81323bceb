# The overlay `monitoring` with settings for production: three machines in three zones. Replace
# three placeholders, or the pods do not start: the image's registry, its digest, and the storage
# class. The storage class needs volumeBindingMode: WaitForFirstConsumer. Otherwise, the volume
# determines the zone instead of the topology spread.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../monitoring
images:
  # With a digest, all pods run exactly the same image, even after a restart in a year.
  - name: images.example.com/bitacora
    newName: images.example.com/bitacora
    digest: sha256:0000000000000000000000000000000000000000000000000000000000000000
patches:
  - target:
      kind: StatefulSet
      name: bitacora
    patch: |-
      # A volume stays in the zone where its pod first started. So a pod waits for a third zone, at
      # the first start and after the loss of a volume with its zone. If the pod started in one of
      # the other two zones, a failure of that zone would stop the cluster from then on. Remove this
      # patch if you have fewer than three zones.
      - op: replace
        path: /spec/template/spec/topologySpreadConstraints/1/whenUnsatisfiable
        value: DoNotSchedule
      - op: add
        path: /spec/template/spec/topologySpreadConstraints/1/minDomains
        value: 3
      - op: replace
        path: /spec/template/spec/containers/0/resources/requests
        value:
          cpu: "2"
          memory: 4Gi
          ephemeral-storage: 64Mi
      # The limit equals the request, so that the machine has enough memory when the state grows.
      - op: replace
        path: /spec/template/spec/containers/0/resources/limits/memory
        value: 4Gi
      # A local or network SSD. Every write waits for a sync, so the disk determines the speed.
      - op: add
        path: /spec/volumeClaimTemplates/0/spec/storageClassName
        value: fast-ssd
      - op: replace
        path: /spec/volumeClaimTemplates/0/spec/resources/requests/storage
        value: 50Gi
