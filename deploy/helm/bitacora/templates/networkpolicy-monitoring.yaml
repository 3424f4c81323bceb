{{- if and .Values.monitoring.enabled .Values.networkPolicy.enabled -}}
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
        - port: http
  egress:
    - to:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: {{ .Values.monitoring.namespace }}
      ports:
        - port: 4318
{{- end }}
