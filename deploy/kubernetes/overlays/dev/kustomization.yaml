# A cluster on one machine, for tests: deploy/helm/bitacora/values-dev.yaml.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: bitacora-dev
resources:
  - ../../base
configMapGenerator:
  - name: bitacora
    behavior: merge
    envs: [options.env]
patches:
  - path: statefulset.yaml
    target: {kind: StatefulSet}
