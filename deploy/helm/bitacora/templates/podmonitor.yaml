{{- if .Values.monitoring.enabled -}}
# A PodMonitor also scrapes nodes that are not ready, and needs no service.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "bitacora.name" . }}
  labels:
    {{- include "bitacora.labels" (list . "metrics") | nindent 4 }}
    {{- with .Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "bitacora.selector" . | nindent 6 }}
  # A node has about a thousand samples. Ten times as many are a bug, which must not overload
  # Prometheus.
  sampleLimit: 10000
  podMetricsEndpoints:
    - port: http
      path: /metrics
      {{- if .Values.existingSecret }}
      scheme: https
      tlsConfig:
        {{- with .Values.monitoring.tlsConfig }}
        {{- toYaml . | nindent 8 }}
        {{- else }}
        # Beside the cluster secret, so that both change together.
        ca:
          secret:
            name: {{ .Values.existingSecret }}
            key: ca.pem
        {{- end }}
      # The nodes declare this token.
      authorization:
        credentials:
          name: {{ .Values.monitoring.existingSecret }}
          key: token
      {{- end }}
      # The rules assume 5 to 15 s. Set the same interval in Grafana's data source
      # (timeInterval).
      interval: 10s
      scrapeTimeout: 5s
      # The labels that rules and dashboards use: docs/monitoring.md.
      relabelings:
        - targetLabel: job
          replacement: bitacora
        - targetLabel: instance
          sourceLabels: [__meta_kubernetes_pod_name]
        - targetLabel: cluster
          sourceLabels: [__meta_kubernetes_namespace]
{{- end }}
