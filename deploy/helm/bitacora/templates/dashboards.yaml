{{- if .Values.monitoring.enabled }}
{{- range $path, $_ := .Files.Glob "dashboards/*.json" }}
---
# For Grafana's sidecar.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "bitacora.name" $ }}-dashboard-{{ base $path | trimSuffix ".json" }}
  labels:
    {{- include "bitacora.labels" (list $ "metrics") | nindent 4 }}
    grafana_dashboard: "1"
  annotations:
    grafana_folder: bitacora
data:
  {{ base $path }}: {{ $.Files.Get $path | quote }}
{{- end }}
{{- end }}
