# The base with monitoring. Needs the Prometheus operator, Grafana's sidecar for dashboards and a
# trace collector, all in the namespace `monitoring`.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: bitacora
resources:
  - ../../base
  - credentials.yaml
  - podmonitor.yaml
  - prometheusrule.yaml
  - networkpolicy-monitoring.yaml
  # The Grafana dashboards.
  - ../../../../grafana
patches:
  - path: statefulset.yaml
    target: {kind: StatefulSet}
configMapGenerator:
  - name: bitacora
    behavior: merge
    envs: [options.env]
