# The overlay `monitoring` for production. deploy/helm/bitacora/values-prod.yaml names the
# placeholders that you must replace.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../monitoring
patches:
  - path: statefulset.yaml
    target: {kind: StatefulSet}
