{{- $egress := include "bitacora.egressToCollector" . | fromJsonArray -}}
{{- if and .Values.networkPolicy.enabled (or .Values.monitoring.enabled $egress) -}}
# Adds to the other policy: traffic is allowed if either policy allows it.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "bitacora.name" . }}-monitoring
  labels:
    {{- include "bitacora.labels" (list . "metrics") | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "bitacora.selector" . | nindent 6 }}
  policyTypes: [Ingress, Egress]
  {{- if .Values.monitoring.enabled }}
  ingress:
    # Metrics have no separate port. The token of Prometheus may only read metrics.
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: {{ .Values.monitoring.namespace }}
          podSelector:
            matchLabels:
              app.kubernetes.io/name: prometheus
      ports:
        - port: 5000
  {{- end }}
  {{- with $egress }}
  # To the trace collector.
  egress:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
