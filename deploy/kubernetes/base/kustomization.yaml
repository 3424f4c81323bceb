# Three nodes and everything that they need. docs/kubernetes.md explains the choices.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

# An overlay can change the namespace: no other file names it.
namespace: bitacora

resources:
  - namespace.yaml
  - serviceaccount.yaml
  - service-peers.yaml
  - service.yaml
  - statefulset.yaml
  - poddisruptionbudget.yaml
  - networkpolicy.yaml

# Node options (docs/reference/options.md) that are the same for all nodes. A change renames the
# ConfigMap, so Kubernetes replaces the pods one by one.
configMapGenerator:
  - name: bitacora
    envs: [options.env]
