# One ConfigMap per dashboard, for Grafana's sidecar. deploy/kubernetes/overlays/monitoring
# references this directory, so there is no copy to go stale.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
generatorOptions:
  disableNameSuffixHash: true
  labels:
    grafana_dashboard: "1"
  annotations:
    grafana_folder: bitacora
configMapGenerator:
  - name: bitacora-dashboard-overview
    files: [dashboards/overview.json]
  - name: bitacora-dashboard-replication
    files: [dashboards/replication.json]
  - name: bitacora-dashboard-node
    files: [dashboards/node.json]
