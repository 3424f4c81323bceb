{{- if .Values.monitoring.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "bitacora.name" . }}
  labels:
    {{- include "bitacora.labels" (list . "metrics") | nindent 4 }}
    {{- with .Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  groups:
  {{- range list "rules/recording.yml" "rules/alerts.yml" }}
  {{- $.Files.Get . | splitList "\ngroups:\n" | last | trimSuffix "\n" | nindent 2 }}
  {{- end }}
{{- end }}
